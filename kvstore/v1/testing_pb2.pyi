from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Faults(_message.Message):
    __slots__ = ("links", "clients", "fsync_us_min", "fsync_us_max", "disk_full", "failing_fsync", "wall_offset_ms", "clock_rate", "failpoints", "distances_ms", "pauses_repair")
    class DistancesMsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    LINKS_FIELD_NUMBER: _ClassVar[int]
    CLIENTS_FIELD_NUMBER: _ClassVar[int]
    FSYNC_US_MIN_FIELD_NUMBER: _ClassVar[int]
    FSYNC_US_MAX_FIELD_NUMBER: _ClassVar[int]
    DISK_FULL_FIELD_NUMBER: _ClassVar[int]
    FAILING_FSYNC_FIELD_NUMBER: _ClassVar[int]
    WALL_OFFSET_MS_FIELD_NUMBER: _ClassVar[int]
    CLOCK_RATE_FIELD_NUMBER: _ClassVar[int]
    FAILPOINTS_FIELD_NUMBER: _ClassVar[int]
    DISTANCES_MS_FIELD_NUMBER: _ClassVar[int]
    PAUSES_REPAIR_FIELD_NUMBER: _ClassVar[int]
    links: _containers.RepeatedCompositeFieldContainer[LinkFaults]
    clients: Weather
    fsync_us_min: int
    fsync_us_max: int
    disk_full: bool
    failing_fsync: int
    wall_offset_ms: int
    clock_rate: int
    failpoints: _containers.RepeatedCompositeFieldContainer[Failpoint]
    distances_ms: _containers.ScalarMap[str, int]
    pauses_repair: bool
    def __init__(self, links: _Optional[_Iterable[_Union[LinkFaults, _Mapping]]] = ..., clients: _Optional[_Union[Weather, _Mapping]] = ..., fsync_us_min: _Optional[int] = ..., fsync_us_max: _Optional[int] = ..., disk_full: _Optional[bool] = ..., failing_fsync: _Optional[int] = ..., wall_offset_ms: _Optional[int] = ..., clock_rate: _Optional[int] = ..., failpoints: _Optional[_Iterable[_Union[Failpoint, _Mapping]]] = ..., distances_ms: _Optional[_Mapping[str, int]] = ..., pauses_repair: _Optional[bool] = ...) -> None: ...

class LinkFaults(_message.Message):
    __slots__ = ("peer", "is_cut", "holds", "is_deaf", "weather")
    PEER_FIELD_NUMBER: _ClassVar[int]
    IS_CUT_FIELD_NUMBER: _ClassVar[int]
    HOLDS_FIELD_NUMBER: _ClassVar[int]
    IS_DEAF_FIELD_NUMBER: _ClassVar[int]
    WEATHER_FIELD_NUMBER: _ClassVar[int]
    peer: str
    is_cut: bool
    holds: bool
    is_deaf: bool
    weather: Weather
    def __init__(self, peer: _Optional[str] = ..., is_cut: _Optional[bool] = ..., holds: _Optional[bool] = ..., is_deaf: _Optional[bool] = ..., weather: _Optional[_Union[Weather, _Mapping]] = ...) -> None: ...

class Weather(_message.Message):
    __slots__ = ("delay_us_min", "delay_us_max", "slow_per_mille", "slow_us_max", "loss_per_mille", "repeat_per_mille", "repeat_us_max", "corrupt_per_mille", "reset_per_mille", "overtakes", "bytes_per_s")
    DELAY_US_MIN_FIELD_NUMBER: _ClassVar[int]
    DELAY_US_MAX_FIELD_NUMBER: _ClassVar[int]
    SLOW_PER_MILLE_FIELD_NUMBER: _ClassVar[int]
    SLOW_US_MAX_FIELD_NUMBER: _ClassVar[int]
    LOSS_PER_MILLE_FIELD_NUMBER: _ClassVar[int]
    REPEAT_PER_MILLE_FIELD_NUMBER: _ClassVar[int]
    REPEAT_US_MAX_FIELD_NUMBER: _ClassVar[int]
    CORRUPT_PER_MILLE_FIELD_NUMBER: _ClassVar[int]
    RESET_PER_MILLE_FIELD_NUMBER: _ClassVar[int]
    OVERTAKES_FIELD_NUMBER: _ClassVar[int]
    BYTES_PER_S_FIELD_NUMBER: _ClassVar[int]
    delay_us_min: int
    delay_us_max: int
    slow_per_mille: int
    slow_us_max: int
    loss_per_mille: int
    repeat_per_mille: int
    repeat_us_max: int
    corrupt_per_mille: int
    reset_per_mille: int
    overtakes: bool
    bytes_per_s: int
    def __init__(self, delay_us_min: _Optional[int] = ..., delay_us_max: _Optional[int] = ..., slow_per_mille: _Optional[int] = ..., slow_us_max: _Optional[int] = ..., loss_per_mille: _Optional[int] = ..., repeat_per_mille: _Optional[int] = ..., repeat_us_max: _Optional[int] = ..., corrupt_per_mille: _Optional[int] = ..., reset_per_mille: _Optional[int] = ..., overtakes: _Optional[bool] = ..., bytes_per_s: _Optional[int] = ...) -> None: ...

class Failpoint(_message.Message):
    __slots__ = ("number", "point", "visits", "stall_ms")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    POINT_FIELD_NUMBER: _ClassVar[int]
    VISITS_FIELD_NUMBER: _ClassVar[int]
    STALL_MS_FIELD_NUMBER: _ClassVar[int]
    number: int
    point: str
    visits: int
    stall_ms: int
    def __init__(self, number: _Optional[int] = ..., point: _Optional[str] = ..., visits: _Optional[int] = ..., stall_ms: _Optional[int] = ...) -> None: ...

class FaultsSet(_message.Message):
    __slots__ = ("counts",)
    class CountsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    COUNTS_FIELD_NUMBER: _ClassVar[int]
    counts: _containers.ScalarMap[str, int]
    def __init__(self, counts: _Optional[_Mapping[str, int]] = ...) -> None: ...
