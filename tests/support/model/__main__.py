"""Runs a range of seeds of the model in the simulator: `python -m tests.support.model 0-1999`."""

import argparse
import sys
import time
import traceback

from tests.support.model.worlds import kind_of, run_simulated


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.support.model", description=__doc__)
    parser.add_argument("seeds", metavar="FIRST[-LAST]")
    parser.add_argument("--kind", default="", help="only the seeds whose kind contains this text, such as crdt")
    parser.add_argument("--brief", action="store_true", help="print only the error and the last step of a failed seed")
    arguments = parser.parse_args()
    first, _, last = arguments.seeds.partition("-")
    seeds = [seed for seed in range(int(first), int(last or first) + 1) if arguments.kind in str(kind_of(seed))]

    began = time.process_time()
    failed = []
    slow_steps = 0
    for seed in seeds:
        try:
            slow_steps += run_simulated(seed).world.slow_steps
        except Exception as error:
            failed.append(seed)
            print(f"seed {seed}, {kind_of(seed)}: {error!r}"[:400], flush=True)
            if arguments.brief:
                print("   ", "\n".join(getattr(error, "__notes__", ())).rpartition("\n")[2])
            else:
                traceback.print_exception(error, limit=-3, file=sys.stdout)

    seconds = time.process_time() - began
    print(f"{len(seeds) - len(failed)} of {len(seeds)} seeds passed in {seconds:.1f} CPU-seconds")
    print(f"{slow_steps} steps were not checked, because a value expired during them")
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main())
