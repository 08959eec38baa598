"""Valid requests for the unary calls."""

from google.protobuf.message import Message

from kvstore.v1 import kv_pb2 as pb

OPERATION = pb.OperationId(client=1, sequence=1)
REQUESTS: dict[str, Message] = {
    "Get": pb.GetRequest(key=b"k"),
    "Put": pb.PutRequest(key=b"k", value=b"v", operation=OPERATION),
    "Delete": pb.DeleteRequest(key=b"k", operation=OPERATION),
    "Update": pb.UpdateRequest(
        key=b"c", type=pb.VALUE_TYPE_COUNTER, verb=pb.VERB_ADD, arguments=[pb.Scalar(whole=1)], operation=OPERATION
    ),
    "GetMany": pb.GetManyRequest(keys=[b"k"]),
    "PutMany": pb.PutManyRequest(pairs=[pb.Pair(key=b"k", value=b"v")]),
    "Transact": pb.TransactRequest(puts=[pb.TransactPut(key=b"k", value=b"v")], operation=OPERATION),
    "Scan": pb.ScanRequest(),
    "History": pb.HistoryRequest(key=b"k"),
    "Outcome": pb.OutcomeRequest(key=b"k", operation=OPERATION),
    "Watch": pb.WatchRequest(key=b"k"),
}
