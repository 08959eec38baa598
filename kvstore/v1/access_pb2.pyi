from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class ChangeAccessRequest(_message.Message):
    __slots__ = ("add_user", "alter_user", "delete_user", "add_role", "alter_role", "delete_role", "create_token", "delete_token", "enabled", "restore", "expires_at")
    ADD_USER_FIELD_NUMBER: _ClassVar[int]
    ALTER_USER_FIELD_NUMBER: _ClassVar[int]
    DELETE_USER_FIELD_NUMBER: _ClassVar[int]
    ADD_ROLE_FIELD_NUMBER: _ClassVar[int]
    ALTER_ROLE_FIELD_NUMBER: _ClassVar[int]
    DELETE_ROLE_FIELD_NUMBER: _ClassVar[int]
    CREATE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    DELETE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    ENABLED_FIELD_NUMBER: _ClassVar[int]
    RESTORE_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_AT_FIELD_NUMBER: _ClassVar[int]
    add_user: UserChange
    alter_user: UserChange
    delete_user: str
    add_role: str
    alter_role: RoleChange
    delete_role: str
    create_token: NewToken
    delete_token: str
    enabled: bool
    restore: bytes
    expires_at: int
    def __init__(self, add_user: _Optional[_Union[UserChange, _Mapping]] = ..., alter_user: _Optional[_Union[UserChange, _Mapping]] = ..., delete_user: _Optional[str] = ..., add_role: _Optional[str] = ..., alter_role: _Optional[_Union[RoleChange, _Mapping]] = ..., delete_role: _Optional[str] = ..., create_token: _Optional[_Union[NewToken, _Mapping]] = ..., delete_token: _Optional[str] = ..., enabled: _Optional[bool] = ..., restore: _Optional[bytes] = ..., expires_at: _Optional[int] = ...) -> None: ...

class UserChange(_message.Message):
    __slots__ = ("name", "password", "remove_password", "add_roles", "remove_roles", "operations_per_s", "connections")
    NAME_FIELD_NUMBER: _ClassVar[int]
    PASSWORD_FIELD_NUMBER: _ClassVar[int]
    REMOVE_PASSWORD_FIELD_NUMBER: _ClassVar[int]
    ADD_ROLES_FIELD_NUMBER: _ClassVar[int]
    REMOVE_ROLES_FIELD_NUMBER: _ClassVar[int]
    OPERATIONS_PER_S_FIELD_NUMBER: _ClassVar[int]
    CONNECTIONS_FIELD_NUMBER: _ClassVar[int]
    name: str
    password: str
    remove_password: bool
    add_roles: _containers.RepeatedScalarFieldContainer[str]
    remove_roles: _containers.RepeatedScalarFieldContainer[str]
    operations_per_s: int
    connections: int
    def __init__(self, name: _Optional[str] = ..., password: _Optional[str] = ..., remove_password: _Optional[bool] = ..., add_roles: _Optional[_Iterable[str]] = ..., remove_roles: _Optional[_Iterable[str]] = ..., operations_per_s: _Optional[int] = ..., connections: _Optional[int] = ...) -> None: ...

class RoleChange(_message.Message):
    __slots__ = ("name", "grant", "revoke")
    NAME_FIELD_NUMBER: _ClassVar[int]
    GRANT_FIELD_NUMBER: _ClassVar[int]
    REVOKE_FIELD_NUMBER: _ClassVar[int]
    name: str
    grant: _containers.RepeatedCompositeFieldContainer[RoleGrant]
    revoke: _containers.RepeatedCompositeFieldContainer[RoleGrant]
    def __init__(self, name: _Optional[str] = ..., grant: _Optional[_Iterable[_Union[RoleGrant, _Mapping]]] = ..., revoke: _Optional[_Iterable[_Union[RoleGrant, _Mapping]]] = ...) -> None: ...

class RoleGrant(_message.Message):
    __slots__ = ("right", "keyspace", "prefix")
    RIGHT_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    right: str
    keyspace: str
    prefix: bytes
    def __init__(self, right: _Optional[str] = ..., keyspace: _Optional[str] = ..., prefix: _Optional[bytes] = ...) -> None: ...

class NewToken(_message.Message):
    __slots__ = ("user", "ttl_ms", "note")
    USER_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    NOTE_FIELD_NUMBER: _ClassVar[int]
    user: str
    ttl_ms: int
    note: str
    def __init__(self, user: _Optional[str] = ..., ttl_ms: _Optional[int] = ..., note: _Optional[str] = ...) -> None: ...

class ChangeAccessReply(_message.Message):
    __slots__ = ("unconfirmed", "token")
    UNCONFIRMED_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    unconfirmed: _containers.RepeatedScalarFieldContainer[str]
    token: str
    def __init__(self, unconfirmed: _Optional[_Iterable[str]] = ..., token: _Optional[str] = ...) -> None: ...

class ListAccessRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListAccessReply(_message.Message):
    __slots__ = ("access_json",)
    ACCESS_JSON_FIELD_NUMBER: _ClassVar[int]
    access_json: bytes
    def __init__(self, access_json: _Optional[bytes] = ...) -> None: ...

class WhoAmIRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class WhoAmIReply(_message.Message):
    __slots__ = ("identity_json",)
    IDENTITY_JSON_FIELD_NUMBER: _ClassVar[int]
    identity_json: bytes
    def __init__(self, identity_json: _Optional[bytes] = ...) -> None: ...

class BackupAccessRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class BackupAccessReply(_message.Message):
    __slots__ = ("access",)
    ACCESS_FIELD_NUMBER: _ClassVar[int]
    access: bytes
    def __init__(self, access: _Optional[bytes] = ...) -> None: ...
