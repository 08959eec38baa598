"""The largest timestamp that a client has seen in a receipt of leader mode."""


class SeenTimestamps:
    """The event loop and a calling thread share no lock (`direct_calls.py`), so each raises a field of its own."""

    def __init__(self) -> None:
        self.on_loop = 0
        self.on_calling_thread = 0
