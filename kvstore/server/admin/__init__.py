"""Administration requests, independent of the transport that brings them."""
