"""Exports histories in the formats of other checkers, so that verdicts can be verified independently.

`porcupine`  the log of one register, or of strings by key
`knossos`    EDN events of one register, or of a lock
`elle`       EDN events of transactions

`events` puts invocations and completions into one order for all of them, converts values to numbers and writes
EDN; `command` is `kvstore chaos export`. `chaos.readers` can read the result.
"""
