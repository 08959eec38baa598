"""SQL on keyspaces: DuckDB and Polars join the photos of an account with users and cameras, as of one instant."""

from collections.abc import Iterable
from contextlib import ExitStack
from itertools import islice
from time import perf_counter
from typing import Any

import click
import duckdb
import msgspec
import photos as data
import polars as pl
import pyarrow as pa
from scratch import scratch_keyspace

import kvstore
from kvstore.testing import LocalCluster

QUERY = """
SELECT p.photo_id, p.path, u.email, c.print_name
FROM photos p JOIN users u USING (user_id) JOIN cameras c USING (camera_id)
WHERE u.account_name = $account
ORDER BY p.photo_id
"""
Rows = list[tuple[Any, ...]]


def in_duckdb(tables: dict[str, Any], account: str) -> Rows:
    with duckdb.connect() as engine:
        for name, table in tables.items():
            engine.register(name, table)
        return list(engine.execute(QUERY, {"account": account}).fetchall())


def in_polars(tables: dict[str, Any], account: str) -> Rows:
    photos, users, cameras = (pl.scan_arrow_c_stream(tables[name]) for name in ("photos", "users", "cameras"))
    joined = photos.join(users.filter(account_name=account), on="user_id").join(cameras, on="camera_id")
    return list(joined.select("photo_id", "path", "email", "print_name").sort("photo_id").collect().rows())


def in_python(service: data.DataSet, account: str) -> Rows:
    """Compute the same result without the store and without an engine."""
    emails = {user.user_id: user.email for user in service.users() if user.account_name == account}
    names = {camera.camera_id: camera.print_name for camera in service.cameras()}
    found = (photo for photo in service.photos() if photo.user_id in emails)
    return [(photo.photo_id, photo.path, emails[photo.user_id], names[photo.camera_id]) for photo in found]


def load(space: kvstore.Space[Any], records: Iterable[msgspec.Struct]) -> None:
    """Store records under their first field, which is their id."""
    pairs = ((str(msgspec.structs.astuple(record)[0]), record) for record in records)
    while some := dict(islice(pairs, 5_000)):
        space.put_many(some)


def check(name: str, query: Any, tables: dict[str, Any], account: str, expected: Rows) -> None:
    began = perf_counter()
    rows = query(tables, account)
    print(f"{name:<26}{len(rows):>7,} rows in {perf_counter() - began:.2f} s")
    if rows != expected:
        raise SystemExit(f"{name}: the result differs from that of plain Python")


@click.command()
@click.option("--photos", "count", type=click.IntRange(1), default=50_000, show_default=True)
@click.option("--account", default=data.FIRST_ACCOUNT, show_default=True)
@click.option("--mode", type=click.Choice(["leader", "leaderless", "multileader"]), default="leader")
@click.option("--url", help="Use this cluster instead of starting one.")
def main(count: int, account: str, mode: str, url: str | None) -> None:
    """Join photos, users and cameras with DuckDB and with Polars."""
    service = data.DataSet(count)
    with ExitStack() as stack:
        db = stack.enter_context(kvstore.connect(url or stack.enter_context(LocalCluster(3)).url, timeout=60))

        def typed_space(name: str, kind: type[Any]) -> kvstore.Space[Any]:
            keyspace = stack.enter_context(scratch_keyspace(db, name, mode))
            return keyspace.space(codec=kvstore.codecs.typed_json(kind))

        photos, users = typed_space("photos", data.Photo), typed_space("users", data.User)
        cameras = typed_space("cameras", data.Camera)
        load(cameras, service.cameras())
        load(users, service.users())
        load(photos, service.photos())
        print(f"Stored {count:,} photos, {service.user_count:,} users and {data.CAMERAS} cameras in mode {mode}.")

        tables = {"photos": photos.to_arrow(columns=["photo_id", "user_id", "camera_id", "path"])}
        instant = tables["photos"].instant
        tables |= {"users": users.to_arrow(as_of=instant), "cameras": cameras.to_arrow(as_of=instant)}
        print("users:", ", ".join(f"{field.name} {field.type}" for field in tables["users"].schema))
        if instant is None:
            print("This mode has no snapshots: a query may or may not see concurrent writes.")
        else:
            cameras.delete_range(everything=True)
            print("Deleted all cameras. The tables are a snapshot, so the queries still find them.")

        print(QUERY)
        expected = in_python(service, account)
        in_memory = {name: pa.table(table) for name, table in tables.items()}
        in_duckdb(in_memory, account)  # the first query loads modules, which is not measured
        check("DuckDB on the keyspaces", in_duckdb, tables, account, expected)
        check("Polars on the keyspaces", in_polars, tables, account, expected)
        check("DuckDB on copies in memory", in_duckdb, in_memory, account, expected)
        print("All agree with plain Python. The first rows:", *expected[:3], sep="\n  ")


if __name__ == "__main__":
    main()
