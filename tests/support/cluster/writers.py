"""A program that writes slowly in all modes, with default settings, until its input ends. It prints what was lost.

Its argument is the number of its first key.
"""

import json
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import count

import kvstore
from kvstore.core.errors import KvError

MODES = ("leader", "multileader", "leaderless")
PAUSE_S = 0.2
CONVERGENCE_S = 30


def write_and_check(space, stop):
    acknowledged = []
    failed = 0
    for key in map(str, count(int(sys.argv[1]))):
        try:
            space.put(key, key.encode())
            acknowledged.append(key)
        except KvError as error:
            print(repr(error), file=sys.stderr)
            failed += 1
        if stop.wait(PAUSE_S):
            break
    give_up_at = time.monotonic() + CONVERGENCE_S
    missing = acknowledged
    while missing and time.monotonic() < give_up_at:
        time.sleep(PAUSE_S)
        found = space.get_many(missing)
        missing = [key for key in missing if found.get(key) != key.encode()]
    return {"acknowledged": len(acknowledged), "failed": failed, "missing": missing}


def main():
    stop = threading.Event()
    with kvstore.connect(timeout=30) as db, ThreadPoolExecutor() as threads:
        for mode in set(MODES) - {each.name for each in db.list_keyspaces()}:
            db.create_keyspace(mode, mode=mode)
        results = {mode: threads.submit(write_and_check, db.keyspace(mode), stop) for mode in MODES}
        print("writing", flush=True)
        sys.stdin.read()
        stop.set()
        print(json.dumps({mode: result.result() for mode, result in results.items()}))


if __name__ == "__main__":
    main()
