"""The routes of the HTTP API, against a real node and its Python client."""

import asyncio
import json
import re
from datetime import UTC, datetime
from io import BytesIO

import pytest

from kvstore import errors
from kvstore.client.aio.batch import AsyncBatch
from kvstore.client.api.space import AsyncSpace
from kvstore.gateway.http import ranges, watch
from kvstore.gateway.http.api import API_ROUTES
from kvstore.gateway.http.keys import JSON_FORM
from tests.support.server.real_nodes import until

pytestmark = pytest.mark.asyncio(loop_scope="module")
WITHOUT_LEADER = pytest.mark.parametrize("mode", ["leaderless", "multileader"])


def put(key, value, **more):
    return {"op": "put", "key": key, "value": value, **more}


# ── keys ──


@pytest.mark.parametrize("keyspace", ["default", "leaderless", "multileader"])
async def test_the_python_client_and_http_share_binary_keys_and_values(api, keyspace):
    space, path = api.db.keyspace(keyspace), f"{keyspace}/keys/a/b%2F%FF%20+"
    version = (await api.put(path, b"\xff\x00")).json["version"]
    record = await space.read(b"a/b/\xff +")
    assert (record.value, str(record.version)) == (b"\xff\x00", version)
    shown = (await api.get(path + "?format=json")).json
    assert (shown["key"], shown["value"]) == ({"b64": "YS9iL/8gKw=="}, {"b64": "/wA="})
    assert (await api.get(f"{keyspace}/keys?prefix=a/b/%FF")).json == {"records": [shown]}
    await space.put("é", b"")
    assert (await api.get(f"{keyspace}/keys/%C3%A9"))[::2] == (200, b"")
    assert (await api.get(f"{keyspace}/keys/%C3%A9", headers={"Accept": JSON_FORM})).json["value"] == ""
    assert [(await api.delete(path)).json["deleted"] for _ in range(2)] == [True, False]
    assert (await api.get(path)).problem == (404, "NotFound")


async def test_a_held_lock_is_no_data(api):
    path = "default/keys/held/report"
    async with api.db.lock("held/report"):
        for response in (await api.get(path), await api.put(path, b"data"), await api.delete(path)):
            assert response.problem[1] == "WrongType"
        assert (await api.get("default/keys?prefix=held/")).json == {"records": []}
        assert (await api.delete("default/keys?prefix=held/")).json["deleted"] == 0


async def test_only_the_json_form_is_decoded(api):
    body = b'{"value": {"b64": "/w=="}}'
    for content_type, stored in (("application/json", body), (JSON_FORM, b"\xff")):
        await api.put("default/keys/form", body, headers={"Content-Type": content_type})
        assert await api.db.get("form") == stored


async def test_parameters_of_an_edit_in_the_body_are_refused(api):
    assert (await api.post("default/increment/sum?amount=2", b"")).json == {"sum": 2}
    assert (await api.post("default/increment/sum", {"amount": 5})).problem == (400, "BadRequest")
    assert (await api.put("default/expiry/sum?at=2001-01-01T00:00:00Z", {"only": "later"})).status == 400
    assert await api.db.get("sum") == b"2"


async def test_a_request_that_was_meant_otherwise_deletes_nothing(api):
    await api.db.put("meant", b"v")
    for path in ("default/keys/meant", "default/keys?prefix=meant", "default/expiry/meant"):
        assert (await api.delete(path, {"if_version": "old"})).problem == (400, "BadRequest")
    for bounds in ("start=meant&end=", "start=&end=n", "prefix=&start=meant", "prefix="):
        assert (await api.delete(f"default/keys?{bounds}")).status == 422
    for query in ("at=3600", "at=", "at=1h", "at=2001-01-01T00:00:00", "ttl=soon"):
        assert (await api.put(f"default/expiry/meant?{query}", b"")).status == 422
    assert await api.db.exists("meant")


async def test_times_and_durations_are_spelt_as_in_the_library(api):
    await api.put("default/keys/spelt?ttl=1h30m&timeout=1min", b"v")
    record = await api.db.read("spelt")
    written = record.written.timestamp()
    assert record.expires.timestamp() - written == pytest.approx(5400, abs=60)
    assert (await api.get(f"default/keys/spelt?as_of={written:.3f}")).status == 200

    await api.put(f"default/expiry/spelt?at={int(written) + 600}", b"")
    assert (await api.db.read("spelt")).expires.timestamp() == int(written) + 600


async def test_a_ttl_is_shown_as_an_expiry(api):
    await api.put("default/keys/ttl?ttl=1h", b"v")
    answer = await api.get("default/keys/ttl?format=json")
    assert answer.json["expires"] == answer.headers["Kvstore-Expires"]
    assert 3500 < (datetime.fromisoformat(answer.json["expires"]) - datetime.now(UTC)).total_seconds() <= 3601


@pytest.mark.parametrize("method", ["PUT", "DELETE"])
@pytest.mark.parametrize(
    ("header", "tags", "if_present", "if_absent"),
    [
        ("If-Match", "NEW", 200, 412),
        ("If-Match", "OLD", 412, 412),
        ("If-Match", "OLD, NEW", 200, 412),
        ("If-Match", "W/NEW", 412, 412),
        ("If-Match", '"other"', 412, 412),
        ("If-Match", '""', 412, 412),
        ("If-Match", "*", 200, 412),
        ("If-Match", "BARE", 200, 412),
        ("If-Match", '"open', 400, 400),
        ("If-Match", "", 400, 400),
        ("If-None-Match", "*", 412, 200),
        ("If-None-Match", "OLD, W/NEW", 412, 200),
        ("If-None-Match", "OLD", 200, 200),
    ],
)
async def test_conditions_of_writes(api, method, header, tags, if_present, if_absent):
    old, new = [(await api.put("default/keys/c", b"before")).headers["ETag"] for _ in range(2)]
    versions = {"OLD": old, "NEW": new, "BARE": new.strip('"')}
    headers = {header: re.sub("|".join(versions), lambda word: versions[word[0]], tags)}
    for before, status in ((b"before", if_present), (None, if_absent)):
        answer = await api.send(method, "default/keys/c", b"after" if method == "PUT" else None, headers=headers)
        assert answer.status == status
        assert await api.db.get("c") == (before if status != 200 else b"after" if method == "PUT" else None)
        if status == 412:
            assert (answer.json["current"]["exists"], answer.json["maybe_applied"]) == (before is not None, False)
        await api.db.delete("c")


async def test_one_of_concurrent_conditional_writes_succeeds(api):
    headers = {"If-Match": (await api.put("default/keys/race", b"0")).headers["ETag"]}
    answers = await asyncio.gather(*(api.put("default/keys/race", b"%d" % i, headers=headers) for i in range(8)))
    assert sorted(answer.status for answer in answers) == [200] + [412] * 7


async def test_a_condition_that_needs_a_read_notices_a_write_after_it(api, monkeypatch):
    async def read_and_overwrite(space, key):
        monkeypatch.undo()
        record = await space.read(key)
        await api.db.put(key, b"concurrent")
        return record

    headers = {"If-Match": (await api.put("default/keys/race", b"0")).headers["ETag"] + ', "other"'}
    monkeypatch.setattr(AsyncSpace, "read", read_and_overwrite)
    assert (await api.put("default/keys/race", b"1", headers=headers)).json["current"]["value"] == "concurrent"


async def test_conditional_and_old_reads(api):
    first = await api.put("second/keys/k", b"1")
    unchanged = {"If-None-Match": first.headers["ETag"]}
    assert (await api.get("second/keys/k", headers=unchanged))[::2] == (304, b"")
    await api.put("second/keys/k?acks=all", b"22")
    assert (await api.get("second/keys/k?consistency=follower", headers=unchanged)).body == b"22"
    assert (await api.get("second/keys/k", headers={"If-Match": first.headers["ETag"]})).status == 412
    assert (await api.send("HEAD", "second/keys/k")).headers["Content-Length"] == "2"
    await api.delete("second/keys/k")
    assert (await api.get(f"second/keys/k?as_of={first.json['version']}")).body == b"1"
    history = (await api.get("second/history/k")).json
    assert ([each.get("value") for each in history["records"]], history["more"]) == ([None, "22", "1"], False)
    assert (await api.get("second/history/k?limit=2")).json["more"]


async def test_huge_durations_are_handled(api):
    huge = "9" * 308
    assert (await api.put(f"default/keys/huge?ttl={huge}")).problem == (422, "InvalidRequest")
    assert (await api.get(f"default/keys/huge?consistency=follower&max_staleness={huge}")).problem == (404, "NotFound")
    assert (await api.get(f"default/keys/huge?as_of={huge[:305]}s")).status in (404, 410)


async def test_the_outcome_of_a_write_is_found(api):
    written = await api.db.write("outcome", b"v")
    found = (await api.get(f"default/operations/{written.operation}?key=outcome")).json
    assert found == {"verdict": "written", "version": str(written.version)}


@pytest.mark.parametrize(
    ("method", "path", "headers", "problem"),
    [
        ("PUT", "default/keys/bad?tll=1", {}, (400, "BadRequest")),
        ("PUT", "default/keys/bad?ttl=", {}, (400, "BadRequest")),
        ("PUT", "default/keys/bad?ttl=%FF&%FF=1", {}, (400, "BadRequest")),
        ("PUT", "default/keys/bad?ttl=1&ttl=2", {}, (400, "BadRequest")),
        ("PUT", "default/keys/bad?acks=null", {}, (400, "BadRequest")),
        ("PUT", "default/keys/bad?ttl=0", {}, (422, "InvalidRequest")),
        ("PUT", "default/keys/bad?timeout=1h", {}, (422, "InvalidRequest")),
        ("PUT", "default/keys/bad?write=all", {}, (422, "ConsistencyNotSupported")),
        ("PUT", "default/keys/bad?context=AA", {}, (422, "WrongMode")),
        ("PUT", "default/keys/bad", {"Idempotency-Key": "1"}, (400, "BadRequest")),
        ("PUT", "default/keys/bad", {"Content-Encoding": "gzip"}, (400, "BadRequest")),
        ("PUT", "default/keys/bad", {"Content-Type": JSON_FORM}, (400, "BadRequest")),
        ("PUT", "default/keys/" + "k" * 481, {}, (422, "KeyTooLarge")),
        ("PUT", "missing/keys/bad", {}, (404, "UnknownKeyspace")),
        ("DELETE", "second", {"If-Match": '"x"'}, (400, "BadRequest")),
        ("DELETE", "second?prefix=a", {}, (400, "BadRequest")),
        ("DELETE", "default/keys/", {}, (404, "UnknownRoute")),
        ("POST", "default/keys/bad", {}, (405, "MethodNotAllowed")),
        ("GET", "default/keys?limit=1001", {}, (400, "BadRequest")),
        ("GET", "default/keys?prefix=a&end=b", {}, (422, "InvalidRequest")),
        ("GET", "default/keys?page=A", {}, (422, "InvalidRequest")),
        ("GET", "default/keys/bad?as_of=%FF", {}, (422, "InvalidRequest")),
        ("GET", "default/keys/bad?as_of=9999-12-31T23:59:59-23:00", {}, (422, "InvalidRequest")),
        ("GET", "default/watch", {"Last-Event-ID": "nonsense"}, (422, "InvalidRequest")),
        ("GET", "missing/watch", {}, (404, "UnknownKeyspace")),
    ],
)
async def test_bad_requests_are_refused(api, method, path, headers, problem):
    answer = await api.send(method, path, headers=headers)
    assert (answer.problem, answer.json["maybe_applied"]) == (problem, False)
    assert not await api.db.exists("bad")


# ── without a leader ──


@WITHOUT_LEADER
async def test_siblings_are_shown_found_and_replaced_by_a_context(api, mode):
    for key, value in (("s:0", b"alone"), ("s:1", b"tea"), ("s:1", b"milk")):
        await api.put(f"{mode}/keys/{key}", value)
    refused = await api.get(f"{mode}/keys/s:1")
    assert refused.problem == (409, "ConflictError")
    record = refused.json["current"]
    assert "value" not in record and [each["value"] for each in record["siblings"]] == ["tea", "milk"]
    assert (await api.get(f"{mode}/keys?siblings_only=true")).json == {"records": [record]}
    assert len((await api.get(f"{mode}/keys?prefix=s:&keys_only=true")).json["records"]) == 2
    await api.put(f"{mode}/keys/s:1?context={record['version']}", b"both")
    answer = await api.get(f"{mode}/keys/s:1")
    assert answer.body == b"both" and "ETag" not in answer.headers
    await api.put(f"{mode}/keys/s:1", b"concurrent")
    await api.delete(f"{mode}/keys/s:1?context={answer.headers['Kvstore-Context']}")
    assert (await api.get(f"{mode}/keys/s:1")).body == b"concurrent"


@WITHOUT_LEADER
async def test_replace_overwrites_all_values(api, mode):
    for value in (b"tea", b"milk"):
        await api.put(f"{mode}/keys/replaced", value)
    assert "?replace=true" in (await api.get(f"{mode}/keys/replaced")).json["detail"]
    await api.put(f"{mode}/keys/replaced?replace=true&ttl=1h", b"jam")
    assert (await api.get(f"{mode}/keys/replaced")).body == b"jam"
    await api.post(f"{mode}/batch", json={"writes": [put("replaced", "rye", replace=True)]})
    assert (await api.get(f"{mode}/keys/replaced")).body == b"rye"


@WITHOUT_LEADER
async def test_what_needs_a_leader_is_refused_by_name(api, mode):
    for method in ("PUT", "DELETE"):
        for header in ("If-Match", "If-None-Match"):
            answer = await api.send(method, f"{mode}/keys/no", headers={header: "*"})
            assert answer.problem == (422, "WrongMode") and f"so {header} is not possible" in answer.json["detail"]
    for answer in (
        await api.get(f"{mode}/history/no"),
        await api.get(f"{mode}/keys/no?as_of=1s"),
        await api.post(f"{mode}/transaction", json={"then": [put("no", "v")]}),
        await api.post(f"{mode}/batch", json={"writes": [put("no", "v", if_absent=True)]}),
    ):
        assert answer.problem == (422, "WrongMode")


async def test_a_dropped_value_is_listed_and_restored(api):
    await asyncio.gather(*(api.db.keyspace("leaderless").put("crowded", b"%d" % i) for i in range(100)))
    assert (await api.put("leaderless/keys/crowded", b"last")).problem == (409, "SiblingsExceeded")
    (lost,) = (await api.get("leaderless/conflicts?prefix=c")).json["values"]
    assert (lost["key"], lost["loser"]["value"], lost["reason"]) == ("crowded", "last", "siblings")
    assert (await api.post(f"leaderless/conflicts/{lost['id']}/restore")).json["key"] == "crowded"
    assert (await api.get("leaderless/keys/crowded")).body == b"last"
    assert (await api.post("leaderless/conflicts/1-1/restore")).problem == (404, "NotFound")


async def test_a_keyspace_is_created_used_and_dropped(api):
    created = await api.put("sets", json={"mode": "leaderless", "conflicts": "crdt", "partitions": 1})
    assert created.json == (await api.get("sets")).json in (await api.get("/v1/keyspaces")).json["keyspaces"]
    assert (await api.put("sets")).problem == (409, "KeyspaceExists")
    await api.db.keyspace("sets").set("cart").add("tea")
    assert (await api.get("sets/keys/cart")).json == ["tea"]
    assert (await api.delete("sets"))[::2] == (204, b"")
    assert (await api.get("sets/keys/cart")).problem == (404, "UnknownKeyspace")


# ── many keys ──


async def pages_of(api, path):
    pages, more = [], ""
    while True:
        page = (await api.get(path + more)).json
        pages.append([record["key"] for record in page["records"]])
        if "next" not in page:
            return pages
        more = f"&page={page['next']}"


async def test_pages_end_at_the_limit_and_at_their_size(api, monkeypatch):
    await api.db.put_many({f"p{mark}{i}": b"v" * 100 for i in range(4) for mark in ":;"})
    assert await pages_of(api, "default/keys?prefix=p:&limit=2") == [["p:0", "p:1"], ["p:2", "p:3"]]
    assert await pages_of(api, "default/keys?start=p:3&end=p;1&keys_only=true&limit=1") == [["p:3"], ["p;0"]]
    assert (await api.get("default/keys?prefix=p;&limit=1&page=AA")).json["records"][0]["key"] == "p;0"
    assert await pages_of(api, "default/keys?prefix=p:&after=p:0&limit=2") == [["p:1", "p:2"], ["p:3"]]
    assert await pages_of(api, "default/keys?prefix=p;&after=p:0") == [["p;0", "p;1", "p;2", "p;3"]]
    assert await pages_of(api, "default/keys?prefix=p:&after=" + "q" * 999) == [[]]
    monkeypatch.setattr(ranges, "PAGE_BYTES", 250)
    assert await pages_of(api, "default/keys?prefix=p:") == [["p:0", "p:1", "p:2"], ["p:3"]]
    monkeypatch.setattr(ranges, "SEARCHED_KEYS_MAX", 2)
    assert await pages_of(api, "default/keys?prefix=p:&siblings_only=true") == [[], []]


@WITHOUT_LEADER
async def test_a_search_for_siblings_continues_where_its_page_ends(api, mode, monkeypatch):
    for key in "abbccdeff":
        await api.put(f"{mode}/keys/search:{key}", b"v" * 100)
    search = f"{mode}/keys?prefix=search:&siblings_only=true"
    b, c, f = "search:b", "search:c", "search:f"
    assert await pages_of(api, f"{search}&limit=2&keys_only=true") == [[b, c], [f]]
    monkeypatch.setattr(ranges, "SEARCHED_KEYS_MAX", 2)
    assert await pages_of(api, search) == [[b], [c], [f]]
    monkeypatch.setattr(ranges, "PAGE_BYTES", 1)
    assert await pages_of(api, search) == [[], [b], [c], [], [], [f]]


async def test_a_batch_reports_each_write(api):
    await api.db.put_many({"b:taken": b"old", "b:gone": b"old"})
    writes = [put("b:new", "v", ttl=60), put("b:taken", "v", if_absent=True), {"op": "delete", "key": "b:gone"}]
    answer = await api.post("default/batch", json={"writes": writes})
    assert answer.status == 207
    assert [each.get("problem", {}).get("status") for each in answer.json["results"]] == [None, 412, None]
    records = (await api.post("default/read", json={"keys": ["b:new", "b:taken", "b:gone", "b:new"]})).json["records"]
    assert [each.get("value") for each in records] == ["v", "old", None, "v"] and "expires" in records[0]
    twice = await api.post("default/batch", json={"writes": [put("b:2", "1"), put("b:2", "2")]})
    assert twice.problem == (422, "InvalidRequest")
    assert (await api.post("default/batch", json={"writes": [put("b:2", "1", if_absnt=True)]})).status == 400


async def test_a_batch_fails_if_a_write_fails_for_another_reason_than_its_condition(api):
    await api.db.put("failing:taken", b"old")
    writes = [put("failing:taken", "v", if_absent=True), put("failing:new", "v"), put("failing:lock", "v")]
    async with api.db.lock("failing:lock"):
        answer = await api.post("default/batch", json={"writes": writes})

    assert answer.problem == (409, "WrongType") and answer.json["maybe_applied"]
    assert [each.get("problem", {}).get("status") for each in answer.json["results"]] == [412, None, 409]
    assert await api.db.get("failing:new") == b"v"
    detail = answer.json["detail"]
    assert "2 of 3 writes have failed and 1 succeeded" in detail and "WrongType" in detail
    assert answer.json["results"][2]["problem"]["detail"] not in detail


@pytest.mark.parametrize(
    ("failures", "expected"),
    [
        ({b"a": errors.NoLeader, b"b": errors.NoLeader}, (503, False, True)),
        ({b"a": errors.NoLeader}, (503, True, False)),
        ({b"a": errors.NoLeader, b"b": errors.PermissionDenied}, (403, False, False)),
        ({b"a": errors.StorageFull, b"b": errors.OutcomeUnknown}, (504, True, False)),
    ],
)
async def test_a_failed_batch_invites_a_retry_only_if_it_has_written_nothing(api, monkeypatch, failures, expected):
    async def send(batch):
        batch.versions.update(dict.fromkeys({b"a", b"b"} - failures.keys()))
        batch.failed.update({key: kind("it has failed") for key, kind in failures.items()})
        raise batch.failed[b"a"]

    monkeypatch.setattr(AsyncBatch, "send", send)
    answer = await api.post("default/batch", json={"writes": [put("a", "1"), put("b", "2")]})

    assert (answer.status, answer.json["maybe_applied"], answer.json["retryable"]) == expected
    assert ("retry_after_ms" in answer.json) == answer.json["retryable"]


async def test_the_version_of_a_missing_key_is_null_and_a_condition(api):
    (missing,) = (await api.post("default/read", json={"keys": ["seat"]})).json["records"]
    assert missing == {"key": "seat", "exists": False, "version": None}
    assert (await api.post("default/batch", json={"writes": [put("seat", "ada", if_version=None)]})).status == 200

    for late in (put("seat", "bob", if_version=None), {"op": "delete", "key": "seat", "if_version": None}):
        (result,) = (await api.post("default/batch", json={"writes": [late]})).json["results"]
        assert result["problem"]["status"] == 412 and "leave if_version out" in result["problem"]["detail"]
    assert await api.db.get("seat") == b"ada"


async def test_a_limit_of_zero_is_refused(api):
    for path in ("keys", "history/seat"):
        assert (await api.get(f"default/{path}?limit=0")).status == 400


async def test_an_atomic_batch_fails_as_a_whole(api):
    await api.put("one", json={"partitions": 1})
    await api.put("one/keys/taken", b"old")
    writes = [put("new", "v"), put("taken", "v", if_absent=True)]
    assert (await api.post("one/batch", json={"atomic": True, "writes": writes})).status == 412
    assert (await api.get("one/keys/new")).status == 404


async def test_a_small_request_cannot_ask_for_a_huge_response(api):
    await api.db.put("large", bytes(1 << 20))
    assert (await api.post("default/read", json={"keys": ["large"] * 1000})).problem == (413, "RequestTooLarge")
    operations = [put("not-written", "v"), *[{"op": "get", "key": "large"}] * 20]
    assert (await api.post("default/transaction", json={"then": operations})).problem == (413, "RequestTooLarge")
    assert not await api.db.exists("not-written")
    await api.db.delete("large")


async def test_a_huge_list_is_refused_before_it_is_decoded(api):
    body = BytesIO(json.dumps({"keys": ["\\"] * 300_000}).encode())
    assert (await api.post("default/read", body)).problem == (413, "RequestTooLarge")
    assert (await api.post("default/batch", json={"writes": [put("quotes", '"' * 300_000)]})).status == 200


async def test_a_transaction_takes_one_branch_over_two_keyspaces(api):
    version = str(await api.db.put("t", b"1"))
    body = {
        "if": [{"key": "t", "version": version, "value": "1"}, {"keyspace": "second", "key": "t", "exists": False}],
        "then": [put("t", "2"), put("t", "3", keyspace="second"), {"op": "get", "key": "t"}],
        "else": [{"op": "add", "key": "t:failures", "amount": 2}, {"op": "delete", "key": "t"}],
    }
    first = (await api.post("default/transaction", json=body)).json
    assert first == {"succeeded": True, "records": [{"key": "t", "exists": True, "value": "2"}]}
    assert await api.db.keyspace("second").get("t") == b"3"
    for condition in ({"version": version}, {"value": "1"}, {"exists": False}):
        assert not (await api.post("default/transaction", json={"if": [{"key": "t", **condition}]})).json["succeeded"]
    assert (await api.post("default/transaction", json=body)).json == {"succeeded": False, "records": []}
    assert (await api.db.get("t"), await api.db.counter("t:failures").value()) == (None, 2)
    assert (await api.post("default/transaction", json={"if": [{"key": "t"}]})).problem == (422, "InvalidRequest")


async def test_one_of_concurrent_transactions_finds_its_condition(api):
    bodies = [
        {"if": [{"key": "owner", "exists": False}], "then": [put("owner", "x"), put(f"o{i}", "x")]} for i in "123"
    ]
    answers = await asyncio.gather(*(api.post("default/transaction", json=body) for body in bodies))
    assert sorted(answer.json["succeeded"] for answer in answers) == [False, False, True]


# ── watch ──


@pytest.mark.parametrize("keyspace", ["default", "leaderless", "multileader"])
async def test_a_watch_continues_after_the_last_event_id(api, keyspace):
    space = api.db.keyspace(keyspace)
    async with api.watch(f"{keyspace}/watch?prefix=w:") as next_event:
        assert (await next_event())["event"] == "progress"
        await space.put("other", b"v")
        await space.put("w:1", b"a\n\nevent: delete")
        event = await next_event()
        assert (event["event"], event["data"]["key"], event["data"]["value"]) == ("put", "w:1", "a\n\nevent: delete")
    await space.delete("w:1")
    async with api.watch(f"{keyspace}/watch?prefix=w:", headers={"Last-Event-ID": event["id"]}) as next_event:
        assert [(await next_event())["event"] for _ in range(2)] == ["progress", "delete"]


async def test_a_watch_has_a_snapshot_keeps_alive_and_ends_with_a_problem(api, monkeypatch):
    monkeypatch.setattr(watch, "CHECK_S", 0.02)
    monkeypatch.setattr(watch, "KEEP_ALIVE_S", 0.05)
    await api.put("watched", json={"partitions": 1})
    await api.db.keyspace("watched").put_many({"a": b"1", "b": b"2"})
    async with api.watch("watched/watch?snapshot=true") as next_event:
        events = [await next_event() for _ in range(4)]
        assert [each["event"] for each in events] == ["progress", "snapshot", "snapshot", "progress"]
        assert ["id" in each for each in events] == [True, False, True, True]
        assert events[-1]["data"] == {"ends_snapshot": True}
        await api.delete("watched")
        while (event := await next_event())["event"] != "problem":
            pass
        assert event["data"]["code"] == "UnknownKeyspace"
        assert await next_event() is None


async def test_a_watch_that_the_node_ends_leaves_no_exception(api, caplog):
    await api.put("brief", json={"partitions": 1})
    async with api.socket() as (reader, writer):
        writer.write(b"GET /v1/keyspaces/brief/watch HTTP/1.1\r\nHost: localhost\r\n\r\n")
        await reader.readuntil(b"event: progress")
        await api.db.drop_keyspace("brief")
        assert b"UnknownKeyspace" in await reader.read()
    assert "Traceback" not in caplog.text


async def test_a_watch_can_be_split_into_lines_as_text(api):
    value = "\xc5sa\x85one\u2028two\u2029"
    await api.db.put("lines", value.encode())
    async with api.session.get(api.url("default/watch?key=lines&snapshot=true")) as response:
        while b'"value"' not in (data := await response.content.readline()):
            pass
        (line,) = data.decode(response.charset or "latin-1").splitlines()
    assert json.loads(line.removeprefix("data:"))["value"] == value


async def test_a_watch_may_include_expirations(api):
    async with api.watch("default/watch?key=brief&expirations=true") as next_event:
        await api.put("default/keys/brief?ttl=10ms", b"v")
        assert [(await next_event())["event"] for _ in range(3)] == ["progress", "put", "expire"]


async def test_a_watch_ends_when_its_client_disconnects(api):
    server = api.cluster.listeners["n1"]._http._web
    before = set(server.connections)
    async with api.socket() as (reader, writer):
        writer.write(b"GET /v1/keyspaces/default/watch?key=quiet HTTP/1.1\r\nHost: localhost\r\n\r\n")
        await reader.readuntil(b"event: progress")
        (task,) = (each._stream for each in server.connections if each not in before)
    async with asyncio.timeout(watch.KEEP_ALIVE_S - 1):
        await until(task.done, "the stream never ended")


async def test_the_openapi_document_has_every_route_and_its_types(api):
    document = (await api.get("/v1/openapi.json")).json
    operations = [operation for methods in document["paths"].values() for operation in methods.values()]
    assert len({operation["operationId"] for operation in operations}) == len(API_ROUTES)
    assert all(operation["summary"] for operation in operations)
    parameters = document["paths"]["/v1/keyspaces/{keyspace}/keys/{key}"]["put"]["parameters"]
    assert {"key", "ttl", "context", "If-Match"} < {each["name"] for each in parameters}
    assert "maybe_applied" in document["components"]["schemas"]["ApiProblem"]["required"]


async def test_a_keyspace_is_split(api):
    await api.put("growing", json={"mode": "leaderless"})
    await api.put("growing/keys/a", b"v")
    wanted = {"partitions": 4, "hash_tags": True}
    assert (await api.send("POST", "growing/split/plan", json=wanted)).json["refusals"] == []
    assert (await api.get("growing/split")).json["state"] == "none"
    assert (await api.get("missing/split")).problem == (404, "UnknownKeyspace")
    assert (await api.send("POST", "default/split", json={"partitions": 2})).problem == (422, "InvalidRequest")
    assert (await api.send("POST", "growing/split", json=wanted)).status == 202
    await api.db.cluster.wait(timeout=60)
    late = (await api.send("POST", "growing/split/cancel")).json
    assert (late["state"], late["partitions"]) == ("switched", 4)
    assert (await api.get("growing/keys/a")).body == b"v"
    assert (await api.get("growing")).json["hash_tags"]
    await api.db.drop_keyspace("growing")
