"""What all parts of the client use, without knowing of a cluster.

`deadlines`                             clocks, durations, and a common deadline for a block of calls
`tasks`, `callers`                      background work; the task or thread of a call, and `independent`
`argument_checks`, `scalars`, `omitted` checks of numbers; those of numpy; the default of arguments that are left out
`method_hints`                          errors for methods that other stores have
`green_threads`, `extras`               gevent and eventlet; libraries that only some features need
`distinct_keys`, `failed_keys`          the keys that a bulk write repeats; its error if some keys fail
"""
