"""Shrinking: reduces a failing simulator run to a summary that a person can read.

A simulated run has hundreds of faults and a dozen clients, of which perhaps three matter. The actions of its nemesis
are recorded (`chaos/nemesis/recorder.py`) and repeated at the same times, with fewer and fewer of them and with fewer
and simpler clients, as long as the same check fails.

    case.py             a run that can be repeated exactly, and its file
    shrink.py           the reductions, and their order
    summary.py          the summary of the result
    command.py          kvstore chaos shrink
"""
