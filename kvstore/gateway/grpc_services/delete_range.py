"""The call DeleteRange. The caller's client executes it."""

from kvstore.gateway.grpc_services.call import Call
from kvstore.gateway.grpc_services.sessions import write_once
from kvstore.v1 import kv_pb2 as pb


async def delete_range(call: Call, request: pb.DeleteRangeRequest) -> pb.DeleteRangeReply:
    given = {name: getattr(request, name) for name in ("prefix", "start", "end") if request.HasField(name)}
    deletion = call.keyspace(request.keyspace).delete_range(**given, everything=request.everything)
    return pb.DeleteRangeReply(deleted=await write_once(deletion))
