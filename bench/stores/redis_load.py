"""Load generator for the Redis port of kvstore: that of Valkey without WAITAOF, since SET is durable by itself."""

from functools import partial

from bench.stores.kvstore_load import main
from bench.stores.valkey_load import run

if __name__ == "__main__":
    raise SystemExit(main("kvstore", partial(run, needs_wait=False)))
