"""Fault injection tests: faults drawn from a seed, workloads that record every response, and checkers of the histories.

A run produces a history (`chaos.history`): the requests of each client, the responses, and their times. A checker needs
only the history, so the same checkers serve the simulator, live clusters, and histories recorded by other tools
(`chaos.readers`). A module of `chaos.models` holds the operations of a workload and their sequential model (the
responses of one copy without faults). `chaos.workloads` sends them through the client, `chaos.nemesis` injects the
faults.

`runner`, `simulation`            a run on a real or simulated cluster; runs of seeds, with invariants
`liveness`                        times every kind of call after simulated faults have ended
`feeds`                           a consumer group pauses through simulated faults, and must miss no event
`month`                           one cluster runs for a simulated month, in which nothing may keep growing
`migration`                       today's nodes start from the disks of old format levels, under faults
`application`                     an application's pytest test as the workload and the checker
`scenarios`, `schedules`          scripted faults, triggered by events or by time
`netns`, `mixed_versions`         faults of packets; nodes of another revision
`checkers`, `writers`             verdicts on histories; exports for other checkers
`recording`, `recording_files`    the data of one run, and its file
`output_path`                     the type of the options that name a file to write
`reporting`                       reports of a recording, which use `availability` and `fault_intervals`
`campaigns`, `shrinking`          many runs; a failing run, reduced
`mutations`                       patches that break safety rules, to test the checks
"""
