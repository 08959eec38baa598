"""`kvstore keyspace alter NAME --partitions N`, which splits the partitions of a keyspace.

commands.py  asks for confirmation, starts the split, waits for it; `keyspace cancel-split`
review.py    shows what a split costs, and what it changes for applications
progress.py  shows the copy and the switch
"""
