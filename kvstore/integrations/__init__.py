"""Adapters that let other libraries run on kvstore. Each needs its library, so nothing else in kvstore imports them."""
