"""Simulation runs: each seed determines a simulated cluster, its clients and its faults; invariants are always checked.

The clients are the public ones, and their requests those of `chaos/workloads`, as in runs on real processes.

run of a seed       run_config.py               what a seed draws: cluster, limits, load and kinds of faults
                    leaderless_config.py, multileader_config.py, merge_function_config.py, transaction_config.py
                                                the same for other kinds of keyspaces and clients
                    membership_config.py        changes of replicas and members beside the other faults
                    alterations.py              changes of the keyspace's settings, likewise
                    slowness_config.py          a slow node, disk or link, or a wide-area network
                    run.py                      runs one seed from the first event to the verdict
                    traffic.py                  the clients, and the checks of what they saw
                    offline_leader.py           an offline leader of the keyspace
                    cross_keyspace.py           transactions over two keyspaces, one of which is dropped
                    step_events.py              events of nodes that trigger faults
                    determinism_guard.py        forbids real clocks, randomness, threads and sockets during a run

at every step       oracle.py                   the committed log of each group, and the state that it produces
                    transaction_oracle.py       the same for transactions
                    invariants.py               Raft's invariants; state and responses compared with the oracle
                    membership_invariants.py    one owner for each hash; the replicas of each group over time
                    configuration_invariants.py the members of Raft groups, and their majorities
                    read_invariants.py          change feeds and snapshot reads compared with the oracle
                    spanning.py                 splits requests that span partitions, so that each part is checked
                    leaderless_invariants.py, multileader_invariants.py
                                                invariants of these modes
                    tombstone_invariants.py     no value comes back after the removal of its tombstone
                    ledger_invariants.py        values that last writer wins drops are in a ledger
                    disk_losses.py              which node lacks the data of a lost disk, and until when
                    leaderless_disk_state.py, multileader_disk_state.py
                                                read the state of a group from a disk

after the faults    final_checks.py             progress, convergence, a power cut, no lost write
                    leaderless_final_checks.py  the same for the other modes
                    drills.py                   one more fault: a slow node, a full disk, a drop, a remounted volume

commands            command.py                  kvstore chaos sim
                    anomalies.py                runs isolation scenarios
                    anomaly_command.py          kvstore chaos scenarios
                    process_pool.py             distributes seeds over several processes
"""
