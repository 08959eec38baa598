"""The tests of an application under the harness: `@pytest.mark.kvstore(nemesis=…, seeds=…)` and `kv_sim.chaos()`.

The test is the workload, and its assertions are the checker. `kvstore/testing/plugin.py` hands it to this package.

    search.py          runs the test with each seed, shrinks a failure, and reports one result to pytest
    case.py            a seed and the faults that it draws
    trial.py           one run of the test: its cluster, and the block in which the nemesis works
    worker_faults.py   kills and pauses the application's workers
    calls.py           records the calls of the application
    call_text.py       a call and its result as text
    repeatability.py   finds out why two runs of one case differ
    explanation.py     a failure in sentences and as a timeline, for the terminal and the report
"""
