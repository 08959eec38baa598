"""Sessions of the Python client: many calls and replies per message, on a gRPC stream or a framed TCP connection.

session.py          handshake, calls, replies and their limits; the same for both transports
framed_endpoint.py  the framed TCP endpoint. The gRPC stream is in `grpc_api/session_stream.py`
"""
