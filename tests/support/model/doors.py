"""The calls that the Python client, gRPC and HTTP all have. Each door raises the errors of the Python client."""

from datetime import UTC, datetime
from typing import NamedTuple
from urllib.parse import urlencode

import grpc

from kvstore import errors
from kvstore.client.aio.causal_transaction import CausalSpace
from kvstore.client.aio.leaderless_conditions import has_version_in
from kvstore.client.arguments.keys import version_of
from kvstore.v1 import kv_pb2 as pb


class Seen(NamedTuple):
    """Each value with its expiry in seconds since 1970, and the version; None if the interface has none."""

    values: list[tuple[bytes, float | None]]
    version: object


class PythonDoor:
    """Its versions are records, `Version` objects or their texts."""

    has_only = True

    def __init__(self, space, rng):
        self._space = space
        self._rng = rng
        self.put = space.put
        self.delete = space.delete
        self.delete_range = space.delete_range
        self.expire = space.expire
        self.persist = space.persist
        self.increment = space.increment

    def _seen(self, record):
        values = [(each.value, each.expires and each.expires.timestamp()) for each in record.siblings]
        return Seen(values, record.version and self._rng.choice((record, record.version, str(record.version))))

    async def read(self, key):
        return self._seen(await self._space.read(key))

    async def scan(self):
        return {record.key.decode(): self._seen(record) async for record in self._space.scan_records()}

    async def write_if(self, compared, version, key, value, ttl, level="serializable"):
        async with self._space.transaction(level=level) as tx:
            if not await _has_version(tx, compared, version):
                raise errors.PreconditionFailed
            await (tx.put(key, value, ttl=ttl) if value else tx.delete(key))


async def _has_version(tx, key, version):
    record = await tx.read(key)
    if version is None:
        return not record.exists
    if isinstance(tx, CausalSpace):
        return await tx.has_version(key, version)
    if record.clock is not None:
        return await has_version_in(tx, record.key, version)
    return record.version == version_of(version)


class GrpcDoor:
    has_only = False

    def __init__(self, stub, keyspace):
        self._stub = stub
        self._keyspace = keyspace

    async def _call(self, name, key, **fields):
        request = getattr(pb, f"{name}Request")(keyspace=self._keyspace, key=key.encode(), **fields)
        try:
            return await getattr(self._stub, name)(request)
        except grpc.RpcError as error:
            failure = pb.Failure.FromString(error.trailing_metadata()["kvstore-failure-bin"])
            raise errors.error_from_wire(failure.code, failure.message, {}) from None

    @staticmethod
    def _seen(record):
        values = record.siblings or [record] * record.exists
        return Seen([(each.value, each.expires_ms / 1000) for each in values], record.version or None)

    async def read(self, key):
        return self._seen((await self._call("Get", key)).record)

    async def scan(self):
        replies = self._stub.Scan(pb.ScanRequest(keyspace=self._keyspace))
        return {each.key.decode(): self._seen(each) async for reply in replies for each in reply.records}

    async def put(self, key, value, ttl, level="", **terms):
        reply = await self._call("Put", key, value=value, ttl_ms=_ms(ttl), isolation=level, **_texts(terms))
        return reply.version

    async def delete(self, key, level="", **terms):
        return (await self._call("Delete", key, isolation=level, **_texts(terms))).found

    async def delete_range(self, prefix):
        request = pb.DeleteRangeRequest(keyspace=self._keyspace, prefix=prefix.encode())
        return (await self._stub.DeleteRange(request)).deleted

    async def expire(self, key, ttl=None, at=None, only=None):
        return (await self._call("Expire", key, ttl_ms=_ms(ttl), expires_ms=_ms(at))).changed

    persist = expire

    async def increment(self, key, amount, ttl):
        return (await self._call("Increment", key, amount=amount, ttl_ms=_ms(ttl))).sum

    async def write_if(self, compared, version, key, value, ttl, level=""):
        compare = pb.Compare(keyspace=self._keyspace, key=compared.encode(), version=str(version or ""))
        request = pb.TransactRequest(compares=[compare], isolation=level)
        if value:
            request.puts.add(keyspace=self._keyspace, key=key.encode(), value=value, ttl_ms=_ms(ttl))
        else:
            request.deletes.add(keyspace=self._keyspace, key=key.encode())
        if not (await self._stub.Transact(request)).committed:
            raise errors.PreconditionFailed


def _ms(seconds):
    return round((seconds or 0) * 1000)


def _texts(terms):
    return {name: term if isinstance(term, bool) else str(term) for name, term in terms.items()}


class HttpDoor:
    has_only = True

    def __init__(self, api, keyspace):
        self._api = api
        self._keyspace = keyspace

    async def _call(self, method, path, data=None, json=None, if_absent=False, if_version=None, **query):
        headers = {"If-None-Match": "*"} if if_absent else {"If-Match": f'"{if_version}"'} if if_version else {}
        given = urlencode({name: each for name, each in query.items() if each is not None})
        answer = await self._api.send(method, f"{self._keyspace}/{path}?{given}", data, json=json, headers=headers)
        if answer.status != 200:
            raise errors.error_from_wire(answer.json["code"], answer.json["detail"], {})
        return answer.json

    @staticmethod
    def _seen(record):
        values = record.get("siblings") or [record] * record["exists"]
        expiries = [each.get("expires") and datetime.fromisoformat(each["expires"]).timestamp() for each in values]
        return Seen(list(zip([each["value"] for each in values], expiries, strict=True)), record.get("version"))

    async def read(self, key):
        return self._seen((await self._call("POST", "read", json={"keys": [key]}))["records"][0])

    async def scan(self):
        return {record["key"]: self._seen(record) for record in (await self._call("GET", "keys"))["records"]}

    async def put(self, key, value, **options):
        return (await self._call("PUT", f"keys/{key}", value, **options))["version"]

    async def delete(self, key, **options):
        return (await self._call("DELETE", f"keys/{key}", **options))["deleted"]

    async def delete_range(self, prefix):
        return (await self._call("DELETE", "keys", prefix=prefix))["deleted"]

    async def expire(self, key, ttl=None, at=None, only=None):
        time = at and datetime.fromtimestamp(at, UTC).isoformat()
        return (await self._call("PUT", f"expiry/{key}", ttl=ttl, at=time, only=only))["changed"]

    async def persist(self, key):
        return (await self._call("DELETE", f"expiry/{key}"))["changed"]

    async def increment(self, key, amount, ttl):
        return (await self._call("POST", f"increment/{key}", amount=amount, ttl=ttl))["sum"]

    async def write_if(self, compared, version, key, value, ttl, level=None):
        condition = {"key": compared, "version": str(version)} if version else {"key": compared, "exists": False}
        write = (
            {"op": "put", "key": key, "value": value.decode(), "ttl": ttl} if value else {"op": "delete", "key": key}
        )
        answer = await self._call("POST", "transaction", json={"if": [condition], "then": [write]}, level=level)
        if not answer["succeeded"]:
            raise errors.PreconditionFailed
