"""Reads histories recorded by this and other projects. `read_history` detects the format from the content.

`jepsen_log`   the log lines of porcupine's etcd histories
`edn_events`   EDN maps, one event each: knossos histories, and porcupine's key-value ones
`json_events`  the same events as JSON objects
`sessions`     transactions without times, from isolation checkers: PolySI's text, dbcop's and Cobra's binary forms
`json_lines`   our own recordings (the format is described in `chaos.history`)

`edn` parses values, `detection` finds the reader, and `reading` has the result of all readers.
`configuration_changes` reads no history, but etcd's test files for changes of Raft configurations.

Sources disagree about the meaning of a result: a failed compare-and-set may be an observation, or mean that nothing
happened. Each reader applies the rules of its source, so that the resulting operations mean the same wherever they came
from.
"""

from chaos.readers.detection import read_history
from chaos.readers.reading import MalformedHistory, ParsedHistory

__all__ = ["MalformedHistory", "ParsedHistory", "read_history"]
