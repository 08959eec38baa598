"""The embedded database of `kvstore.open`: a node in the application's process, without ports.

    database.py   opens the node and a client of it
    joining.py    makes the node an offline leader of a cluster
    channel.py    the way of a calling thread to that node
    read_only.py  reads a database in a folder that cannot be written

The tests are in `tests/embedded`.
"""

from kvstore.system import require_posix
lazy from kvstore.embedded.database import open_database as open
lazy from kvstore.embedded.database import open_database_async as open_async

__all__ = ["open", "open_async"]

require_posix("an embedded database")
