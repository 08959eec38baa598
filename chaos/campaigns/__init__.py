"""Campaigns: simulator seeds and runs on real processes for a given time, with accumulated totals.

corpus.py     seeds that once failed, in corpus.toml; kvstore chaos corpus
totals.py     totals of all campaigns, in a file
jobs.py       one seed, one live run or the shrinking of one seed, in a process of its own
workers.py    the processes that run jobs
campaign.py   the choice of the next job, and the handling of its outcome
command.py    kvstore chaos campaign
"""
