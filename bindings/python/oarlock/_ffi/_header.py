# Code generated from oarlock.h by `sh scripts/python.sh generate`. DO NOT EDIT.
"""The constants, structs and functions of oarlock.h, which documents them. Constants and structs lack its prefix."""

from __future__ import annotations

from ctypes import (
    CFUNCTYPE, POINTER, Structure, c_char_p, c_int, c_int32, c_int64, c_size_t, c_ubyte, c_uint16, c_uint32, c_uint64,
    c_void_p,
)
from typing import Any

from ._abi_types import SizedStruct

ABI_MAJOR = 1
ABI_MINOR = 12
CLASS_RETRYABLE = 1
CLASS_MAYBE_COMMITTED = 2
CLASS_REDIRECT = 4
CLASS_FATAL = 8
CLASS_APPLIED = 16
FOREVER = -1
SECOND = 1000000000
MILLISECOND = 1000000
GROUP_DEFAULT = 1
COMMIT_ALL = 1
MACHINE_CONCURRENT_QUERIES = 1
MACHINE_RESULTS_VARY = 2
MACHINE_BATCHES = 8
MACHINE_EMPTY_SNAPSHOTS = 16
SERVER_PULL = 1
SERVER_SHARED_PORT = 2
SERVER_WITNESS = 4
NODE_INSECURE = 1
NODE_DEFAULT_GROUP_ONLY = 2
NODE_NO_BOOTSTRAP = 4
MEMBER_VOTER = 1
MEMBER_OUTGOING = 2
MEMBER_LEARNER = 4
MEMBER_WANTED_VOTER = 8
MEMBER_WANTED_LEARNER = 16
CLIENT_SESSIONLESS = 1
CLIENT_READ_ANY = 2
PROPOSE_MORE = 1
LINEARIZABLE = 0
STALE = 1
LEASE = 2
BOUNDED = 3
MACHINE_KV = 4
KV_BYTES_MAX = 16777216
KV_STOP = -1
CLUSTER_PULL = 1
CHECK_SNAPSHOTS_VARY = 1
CHECK_SNAPSHOTS_UNCHECKED = 2
CHECK_SERVER_THREADS = 4
FEED_NOW = 18446744073709551615
FEED_WITH_SNAPSHOTS = 1
FEED_WITH_UNDONE = 2
COMMAND_REFUSED = 1
COMMAND_UNDONE = 2
ITEM_COMMAND = 1
ITEM_ROLLBACK = 2
ITEM_SNAPSHOT_BEGIN = 3
ITEM_SNAPSHOT_DATA = 4
ITEM_SNAPSHOT_END = 5
OPEN_NEW_GROUP = 1
OPEN_AT_START = 2
OWNER_UNDECIDED = 0
OWNER_OARLOCK = 1
OWNER_APPLICATION = 2
HEAD_BYTES_MAX = 16389
DATABASE_CREATE = 1
RESTORE_PARTIAL = 1
JOIN_REPLACE_DISK = 1
ROLE_FOLLOWER = 0
ROLE_PRE_CANDIDATE = 1
ROLE_CANDIDATE = 2
ROLE_LEADER = 3
GROUP_CHANGING = 1
GROUP_REMOVED = 2
GROUP_TRANSFERRING = 4
GROUP_LEASE = 8
GROUP_STORAGE_HUNG = 16
GROUP_APPLY_HUNG = 32
GROUP_FINALIZED = 64
GROUP_HELD = 128
GROUP_DIFFERS = 256
GROUP_QUARANTINED = 512
GROUP_WITNESS = 1024
CHANGE_ADD_VOTER = 1
CHANGE_ADD_LEARNER = 2
CHANGE_PROMOTE = 3
CHANGE_DEMOTE = 4
CHANGE_REMOVE = 5
CHANGE_REPLACE = 6
CHANGE_ADDRESS = 7
ORDER_CHANGE = 1
ORDER_PLAN = 2
ORDER_MEMBERS = 3
ORDER_TRANSFER = 4
ORDER_STEP_DOWN = 5
FROM_BOOTSTRAP = 1
ORDER_FORCED = 1
ORDER_CANCEL = 2
MEMBERSHIP_CHANGING = 1
MEMBERSHIP_JOINT = 2
PLAN_VOTES = 1
PLAN_LEARNS = 2
PLAN_WILL_VOTE = 4
PLAN_WILL_LEARN = 8
PLAN_REACHABLE = 16
BACKUP_HISTORY = 1
BACKUP_FULL_SPEED = 2
BACKUP_FORCE = 4
BACKUP_PARTIAL = 8
UPGRADE_SHOW = 0
UPGRADE_FINALIZE = 1
UPGRADE_FINALIZE_HELD = 2
UPGRADE_HOLD = 3
UPGRADE_RELEASE = 4
UPGRADE_LEVEL_2 = 6
VERIFY_DISMISS = 1
VERDICT_EQUAL = 1
VERDICT_DIFFERENT = 2
VERDICT_INCOMPLETE = 3
WORK_APPLY = 1
WORK_QUERY = 2
WORK_SNAPSHOT_PREPARE = 4
WORK_SNAPSHOT_WRITE = 8
WORK_SNAPSHOT_RELEASE = 16
WORK_RESTORE = 32
WORK_STATE_HASH = 64
WORK_NEXT_DUE = 128
WORK_EXPIRE = 256
WORK_LOAD = 512
WORK_COMMIT = 1024
WORK_SET_VERSION = 2048
WORK_MIGRATE = 4096
WORK_SET_SCHEMA = 8192
WORK_CHANGE_SCHEMA = 16384
WORK_ADMIT = 32768
WORK_SYNC = 65536
WORK_CREATE = 131072
WORK_DESTROY = 262144
WORK_DROP = 524288
WORK_INSPECT = 1048576
WORK_USAGE = 2097152
WORK_ROWS = 4194304
WORK_ALL = 8388607
WORK_CLOSED = 2147483648
PULL_CONCURRENT_QUERIES = 1
PULL_NO_SNAPSHOTS = 2
PULL_STATE_HASH = 4
PULL_SCHEDULED = 8
PULL_DURABLE = 16
PULL_RESULTS_REPEAT = 32
PULL_ADMIT = 64
PULL_SYNC = 128
PULL_PARTIAL = 256
PULL_INSPECT = 512
PULL_QUERY_BATCH = 1024
PULL_EMPTY_SNAPSHOTS = 2048
PULL_REPORTS = 4096
APPLY_PARTIAL = 1
PARTIAL_RESULT_BYTES = 262144
NOT_EXECUTED = 4294967295
ADMIT_ALIKE = 4294967294
ADMIT_ALIKE_ARRAYS = 4294967293
SCHEMA_LEGACY = 1
SCHEMA_LEVEL_SHIFT = 8


class Declaration(SizedStruct):
    _fields_ = [
        ("struct_size", c_uint32), ("reserved", c_uint32), ("version_min", c_uint64), ("version_max", c_uint64),
        ("schema", POINTER(c_char_p)), ("schema_count", c_size_t), ("level_max", c_uint64), ("has_tables", c_uint64),
    ]


class Shard(SizedStruct):
    _fields_ = [
        ("struct_size", c_uint32), ("reserved", c_uint32), ("group", c_uint64), ("set", c_char_p), ("kind", c_char_p),
        ("number", c_uint32), ("count", c_uint32), ("dir", c_char_p), ("token", c_uint64),
    ]


class Change(SizedStruct):
    _fields_ = [
        ("struct_size", c_uint32), ("kind", c_uint32), ("id", c_uint64), ("store", c_ubyte * 16), ("address", c_char_p),
    ]


class ErrorDetail(SizedStruct):
    _fields_ = [
        ("struct_size", c_uint32), ("status", c_int32), ("cause", c_int32), ("class_bits", c_uint32),
        ("leader", c_uint64), ("leader_address", c_char_p), ("system_error", c_int32), ("reserved", c_uint32),
    ]


class Entry(Structure):
    _fields_ = [
        ("index", c_uint64), ("term", c_uint64), ("time", c_int64), ("command", c_void_p), ("command_len", c_size_t),
        ("level", c_uint64),
    ]


class Record(Structure):
    _fields_ = [
        ("key", c_void_p), ("key_len", c_size_t), ("value", c_void_p), ("value_len", c_size_t), ("reserved", c_uint64),
    ]


class StateMachine(SizedStruct):
    _fields_ = [
        ("struct_size", c_uint32), ("flags", c_uint32),
        ("apply", CFUNCTYPE(c_int32, c_void_p, c_void_p, c_size_t, c_void_p)),
        ("query", CFUNCTYPE(c_int32, c_void_p, c_void_p, c_size_t, c_void_p)),
        ("snapshot_prepare", CFUNCTYPE(c_int32, c_void_p, POINTER(c_void_p))),
        ("snapshot_write", CFUNCTYPE(c_int32, c_void_p, c_void_p, c_void_p)),
        ("snapshot_release", CFUNCTYPE(None, c_void_p, c_void_p)), ("restore", CFUNCTYPE(c_int32, c_void_p, c_void_p)),
        ("next_due", CFUNCTYPE(c_int, c_void_p, POINTER(c_int64))),
        ("expire", CFUNCTYPE(c_int32, c_void_p, c_uint64, c_int64)), ("state_hash", CFUNCTYPE(c_uint64, c_void_p)),
        ("destroy", CFUNCTYPE(None, c_void_p)), ("load", CFUNCTYPE(c_int32, c_void_p, POINTER(c_uint64), c_void_p)),
        ("commit", CFUNCTYPE(c_int32, c_void_p, c_uint64, c_uint32, c_void_p, c_size_t)),
        ("declaration", POINTER(Declaration)), ("set_version", CFUNCTYPE(c_int32, c_void_p, c_uint64)),
        ("migrate", CFUNCTYPE(c_int32, c_void_p, c_uint64, c_void_p)),
        ("set_schema", CFUNCTYPE(c_int32, c_void_p, POINTER(c_char_p), c_size_t, c_uint32)),
        ("change_schema", CFUNCTYPE(c_int32, c_void_p, POINTER(c_char_p), c_size_t)),
        ("admit", CFUNCTYPE(c_int32, c_void_p, c_void_p, c_size_t)), ("sync", CFUNCTYPE(c_int32, c_void_p, c_uint64)),
        ("inspect", CFUNCTYPE(c_int32, c_void_p, c_void_p)),
    ]


class LogRecord(SizedStruct):
    _fields_ = [
        ("struct_size", c_uint32), ("level", c_int32), ("component", c_char_p), ("text", c_char_p),
    ]


class ServerOptions(SizedStruct):
    _fields_ = [
        ("struct_size", c_uint32), ("flags", c_uint32), ("machine", c_void_p), ("machine_user_data", c_void_p),
        ("pull_flags", c_uint32), ("reserved", c_uint32), ("log", CFUNCTYPE(None, c_void_p, c_void_p)),
        ("log_user_data", c_void_p), ("log_destroy", CFUNCTYPE(None, c_void_p)), ("log_levels", c_char_p),
        ("program", c_uint64), ("result_bytes_max", c_uint64), ("application", c_char_p),
        ("application_version", c_char_p), ("pull_declaration", POINTER(Declaration)),
        ("former_names", POINTER(c_char_p)), ("former_name_count", c_size_t), ("build", c_uint64), ("dialer", c_void_p),
        ("dialer_user_data", c_void_p),
    ]


class NodeOptions(SizedStruct):
    _fields_ = [
        ("struct_size", c_uint32), ("flags", c_uint32), ("id", c_uint64), ("cluster", c_char_p), ("data_dir", c_char_p),
        ("address", c_char_p), ("listen", c_char_p), ("client_address", c_char_p), ("tls_certificate", c_char_p),
        ("tls_key", c_char_p), ("tls_authorities", c_char_p), ("settings", POINTER(c_char_p)),
        ("setting_count", c_size_t), ("name", c_char_p), ("tags", POINTER(c_char_p)), ("tag_count", c_size_t),
        ("initial_backup", c_char_p), ("settings_file", c_char_p), ("secret", c_char_p),
    ]


class Member(SizedStruct):
    _fields_ = [
        ("struct_size", c_uint32), ("roles", c_uint32), ("id", c_uint64), ("store", c_ubyte * 16),
        ("address", c_char_p),
    ]


class ClientOptions(SizedStruct):
    _fields_ = [
        ("struct_size", c_uint32), ("flags", c_uint32), ("servers", c_char_p), ("group", c_uint64),
        ("outstanding_max", c_uint32), ("reserved", c_uint32), ("outstanding_bytes_max", c_uint64),
        ("response_bytes_max", c_uint64), ("dial_timeout", c_int64), ("silence_max", c_int64), ("backoff_min", c_int64),
        ("backoff_max", c_int64), ("close_timeout", c_int64), ("waiting_bytes_max", c_uint64), ("cluster", c_char_p),
        ("secret", c_char_p),
    ]


class ProposeOptions(SizedStruct):
    _fields_ = [
        ("struct_size", c_uint32), ("flags", c_uint32), ("group", c_uint64), ("session", c_uint64),
        ("sequence", c_uint64), ("floor", c_uint64), ("timeout", c_int64), ("term", c_uint64),
    ]


class QueryOptions(SizedStruct):
    _fields_ = [
        ("struct_size", c_uint32), ("flags", c_uint32), ("group", c_uint64), ("consistency", c_uint32),
        ("reserved", c_uint32), ("timeout", c_int64), ("max_age", c_int64), ("min_index", c_uint64),
    ]


class ClusterOptions(SizedStruct):
    _fields_ = [
        ("struct_size", c_uint32), ("flags", c_uint32), ("servers", c_uint32), ("pull_flags", c_uint32),
        ("machine", c_void_p), ("machine_new", CFUNCTYPE(c_int32, c_void_p, c_uint64, POINTER(c_void_p))),
        ("machine_new_user_data", c_void_p), ("config", c_void_p), ("pull_declaration", POINTER(Declaration)),
        ("application", c_char_p), ("former_names", POINTER(c_char_p)), ("former_name_count", c_size_t),
    ]


class CheckOptions(SizedStruct):
    _fields_ = [
        ("struct_size", c_uint32), ("flags", c_uint32), ("machine", c_void_p),
        ("machine_new", CFUNCTYPE(c_int32, c_void_p, c_uint64, POINTER(c_void_p))),
        ("command", CFUNCTYPE(c_int32, c_void_p, c_uint64, c_void_p)),
        ("query", CFUNCTYPE(c_int32, c_void_p, c_uint64, c_void_p)), ("user_data", c_void_p), ("seed", c_uint64),
        ("commands", c_uint32), ("clusters", c_uint32), ("clusters_from", c_uint64), ("previous", c_void_p),
        ("previous_new", CFUNCTYPE(c_int32, c_void_p, c_uint64, POINTER(c_void_p))),
        ("reopen", CFUNCTYPE(c_int32, c_void_p, c_void_p, POINTER(c_void_p))),
        ("previous_reopen", CFUNCTYPE(c_int32, c_void_p, c_void_p, POINTER(c_void_p))), ("callback_timeout", c_int64),
        ("timed_out", CFUNCTYPE(None, c_void_p, c_char_p)),
    ]


class Completion(SizedStruct):
    _fields_ = [
        ("struct_size", c_uint32), ("status", c_int32), ("cause", c_int32), ("reserved", c_uint32), ("tag", c_uint64),
        ("result", c_void_p), ("result_len", c_size_t), ("text", c_char_p), ("leader", c_uint64),
        ("leader_address", c_char_p), ("system_error", c_int32), ("class_bits", c_uint32), ("index", c_uint64),
    ]


class FeedOptions(SizedStruct):
    _fields_ = [
        ("struct_size", c_uint32), ("flags", c_uint32), ("group", c_uint64), ("from", c_uint64), ("chain", c_uint64),
    ]


class FeedItem(Structure):
    _fields_ = [
        ("index", c_uint64), ("term", c_uint64), ("time", c_int64), ("data", c_void_p), ("data_len", c_size_t),
        ("chain", c_uint64), ("kind", c_uint32), ("flags", c_uint32),
    ]


class FeedBatch(SizedStruct):
    _fields_ = [
        ("struct_size", c_uint32), ("reserved", c_uint32), ("items", c_void_p), ("count", c_size_t),
        ("bytes", c_size_t), ("from", c_uint64), ("chain", c_uint64), ("first", c_uint64),
    ]


class Event(SizedStruct):
    _fields_ = [
        ("struct_size", c_uint32), ("kind", c_uint32), ("group", c_uint64), ("term", c_uint64), ("index", c_uint64),
        ("server", c_uint64), ("role", c_uint32), ("reserved", c_uint32), ("dropped", c_uint64), ("elapsed", c_int64),
        ("text", c_char_p), ("component", c_char_p), ("level", c_int32), ("reserved2", c_uint32),
    ]


class EventsOptions(SizedStruct):
    _fields_ = [
        ("struct_size", c_uint32), ("flags", c_uint32), ("room", c_uint32), ("reserved", c_uint32),
        ("log_levels", c_char_p),
    ]


class Kind(SizedStruct):
    _fields_ = [
        ("struct_size", c_uint32), ("flags", c_uint32), ("create", CFUNCTYPE(c_int32, c_void_p, POINTER(Shard))),
        ("drop", CFUNCTYPE(c_int32, c_void_p, POINTER(Shard))), ("destroy", CFUNCTYPE(None, c_void_p)),
    ]


class ShardMachine(SizedStruct):
    _fields_ = [
        ("struct_size", c_uint32), ("pull_flags", c_uint32), ("machine", c_void_p), ("machine_user_data", c_void_p),
        ("pull_declaration", POINTER(Declaration)), ("result_bytes_max", c_uint64), ("application", c_char_p),
        ("application_version", c_char_p), ("former_names", POINTER(c_char_p)), ("former_name_count", c_size_t),
    ]


class ShardOptions(SizedStruct):
    _fields_ = [
        ("struct_size", c_uint32), ("flags", c_uint32), ("kind", c_char_p), ("count", c_uint32), ("replicas", c_uint32),
    ]


class GroupOptions(SizedStruct):
    _fields_ = [
        ("struct_size", c_uint32), ("flags", c_uint32), ("machine", c_void_p), ("machine_user_data", c_void_p),
        ("pull_flags", c_uint32), ("reserved", c_uint32), ("members", POINTER(c_uint64)), ("member_count", c_size_t),
        ("result_bytes_max", c_uint64), ("pull_declaration", POINTER(Declaration)),
    ]


class BackupInfo(SizedStruct):
    _fields_ = [
        ("struct_size", c_uint32), ("reserved", c_uint32), ("server", c_uint64), ("first_index", c_uint64),
        ("last_index", c_uint64), ("taken", c_int64),
    ]


class BackupSource(SizedStruct):
    _fields_ = [
        ("struct_size", c_uint32), ("flags", c_uint32), ("machine", c_void_p), ("machine_user_data", c_void_p),
        ("application", c_char_p), ("application_version", c_char_p), ("index", c_uint64), ("version", c_uint64),
        ("level", c_uint64),
    ]


class Profile(SizedStruct):
    _fields_ = [
        ("struct_size", c_uint32), ("reserved", c_uint32), ("id", c_uint64), ("name", c_char_p),
        ("tags", POINTER(c_char_p)), ("tag_count", c_size_t),
    ]


class KeyRange(Structure):
    _fields_ = [
        ("from", c_void_p), ("from_len", c_size_t), ("to", c_void_p), ("to_len", c_size_t),
    ]


class Database(SizedStruct):
    _fields_ = [
        ("struct_size", c_uint32), ("flags", c_uint32),
        ("open", CFUNCTYPE(c_int32, c_void_p, c_char_p, c_char_p, c_uint32, POINTER(c_void_p))),
        ("write", CFUNCTYPE(c_int32, c_void_p, c_void_p, c_size_t, c_void_p, c_size_t)),
        ("read", CFUNCTYPE(c_int32, c_void_p, c_void_p, c_size_t, c_void_p)), ("close", CFUNCTYPE(c_int32, c_void_p)),
        ("destroy", CFUNCTYPE(None, c_void_p)), ("crash", CFUNCTYPE(None, c_void_p)),
        ("fail_next_write", CFUNCTYPE(None, c_void_p, c_uint64)),
    ]


class Network(SizedStruct):
    _fields_ = [
        ("struct_size", c_uint32), ("flags", c_uint32),
        ("listen", CFUNCTYPE(c_int32, c_void_p, c_char_p, POINTER(c_int))),
        ("connect", CFUNCTYPE(c_int32, c_void_p, c_char_p, c_int, POINTER(c_int))),
        ("destroy", CFUNCTYPE(None, c_void_p)),
    ]


class RestoreOptions(SizedStruct):
    _fields_ = [
        ("struct_size", c_uint32), ("flags", c_uint32), ("until_index", c_uint64), ("until_time", c_int64),
    ]


class GroupInfo(SizedStruct):
    _fields_ = [
        ("struct_size", c_uint32), ("role", c_uint32), ("group", c_uint64), ("term", c_uint64), ("leader", c_uint64),
        ("commit_index", c_uint64), ("applied_index", c_uint64), ("last_index", c_uint64), ("snapshot_index", c_uint64),
        ("sessions", c_uint64), ("commands", c_uint64), ("fenced", c_uint32), ("voters", c_uint32),
        ("learners", c_uint32), ("refused", c_uint32), ("membership_index", c_uint64), ("successor", c_uint64),
        ("flags", c_uint32), ("priority", c_uint32), ("version", c_uint64),
    ]


class Identity(SizedStruct):
    _fields_ = [
        ("struct_size", c_uint32), ("reserved", c_uint32), ("server", c_uint64), ("cluster", c_ubyte * 16),
        ("store", c_ubyte * 16),
    ]


class Order(SizedStruct):
    _fields_ = [
        ("struct_size", c_uint32), ("kind", c_uint32), ("group", c_uint64), ("changes", POINTER(Change)),
        ("change_count", c_size_t), ("from", c_uint64), ("to", c_uint64), ("flags", c_uint32), ("reserved", c_uint32),
        ("timeout", c_int64),
    ]


class Membership(SizedStruct):
    _fields_ = [
        ("struct_size", c_uint32), ("flags", c_uint32), ("index", c_uint64), ("members", c_uint32),
        ("voters", c_uint32), ("learners", c_uint32), ("reserved", c_uint32),
    ]


class Plan(SizedStruct):
    _fields_ = [
        ("struct_size", c_uint32), ("refused", c_int32), ("refused_text", c_char_p), ("committed", c_uint32),
        ("stages", c_uint32), ("members", c_uint32), ("before", c_int32), ("during", c_int32), ("after", c_int32),
    ]


class PlanMember(SizedStruct):
    _fields_ = [
        ("struct_size", c_uint32), ("flags", c_uint32), ("id", c_uint64), ("store", c_ubyte * 16),
        ("address", c_char_p), ("silent", c_int64), ("behind", c_uint64),
    ]


class BackupOptions(SizedStruct):
    _fields_ = [
        ("struct_size", c_uint32), ("flags", c_uint32), ("server", c_uint64),
    ]


class UpgradeInfo(SizedStruct):
    _fields_ = [
        ("struct_size", c_uint32), ("flags", c_uint32), ("version", c_uint64), ("version_min", c_uint64),
        ("version_max", c_uint64), ("can_finalize", c_uint32), ("blockers", c_uint32), ("level", c_uint64),
        ("level_max", c_uint64), ("level_due", c_uint64),
    ]


class RuntimeOptions(SizedStruct):
    _fields_ = [
        ("struct_size", c_uint32), ("gc_percent", c_int32), ("memory_bytes_soft", c_int64), ("processors", c_int32),
        ("flags", c_uint32),
    ]


class Counts(SizedStruct):
    _fields_ = [
        ("struct_size", c_uint32), ("goroutines", c_uint32), ("configs", c_uint32), ("servers", c_uint32),
        ("clients", c_uint32), ("calls", c_uint32), ("queues", c_uint32), ("events", c_uint32), ("bytes", c_uint64),
        ("clusters", c_uint32), ("reserved", c_uint32), ("feeds", c_uint64),
    ]


class Work(SizedStruct):
    _fields_ = [
        ("struct_size", c_uint32), ("kind", c_uint32), ("id", c_uint64), ("group", c_uint64), ("entries", c_void_p),
        ("entry_count", c_size_t), ("data", c_void_p), ("data_len", c_size_t), ("snapshot", c_uint64),
        ("writer", c_void_p), ("reader", c_void_p), ("index", c_uint64), ("time", c_int64), ("records", c_void_p),
        ("record_count", c_size_t), ("flags", c_uint32), ("level", c_uint32), ("version", c_uint64),
        ("schema", POINTER(c_char_p)), ("schema_count", c_size_t), ("shard", POINTER(Shard)),
        ("result_bytes_max", c_uint64), ("applied", c_uint64), ("replaced", c_uint64), ("history_bytes_max", c_uint64),
    ]


# The type of each function's result, and those of its arguments.
FUNCTIONS: dict[str, tuple[Any, list[Any]]] = {
    "oar_version": (c_char_p, []),
    "oar_check_abi": (c_int32, [c_uint32, c_uint32]),
    "oar_status_name": (c_char_p, [c_int32]),
    "oar_status_text": (c_char_p, [c_int32]),
    "oar_status_class": (c_uint32, [c_int32]),
    "oar_last_error": (c_char_p, []),
    "oar_last_error_detail": (c_int32, [POINTER(ErrorDetail)]),
    "oar_free": (None, [c_void_p]),
    "oar_fail": (c_int32, [c_char_p]),
    "oar_results_add": (c_int32, [c_void_p, c_void_p, c_size_t]),
    "oar_results_append": (c_int32, [c_void_p, c_void_p, c_size_t]),
    "oar_results_end": (c_int32, [c_void_p]),
    "oar_buf_append": (c_int32, [c_void_p, c_void_p, c_size_t]),
    "oar_wait_for": (c_int32, [c_void_p, c_size_t]),
    "oar_changed": (c_int32, [c_void_p, c_size_t]),
    "oar_changed_batch": (c_int32, [c_void_p, POINTER(c_size_t), c_size_t]),
    "oar_records_add": (c_int32, [c_void_p, c_void_p, c_size_t, c_void_p, c_size_t]),
    "oar_writer_write": (c_int32, [c_void_p, c_void_p, c_size_t]),
    "oar_reader_read": (c_int32, [c_void_p, c_void_p, c_size_t, POINTER(c_size_t)]),
    "oar_server_open_node": (c_int32, [POINTER(NodeOptions), POINTER(ServerOptions), POINTER(c_void_p)]),
    "oar_parse_members": (c_int32, [c_char_p, c_size_t, POINTER(c_void_p), POINTER(c_size_t)]),
    "oar_server_run": (c_int32, [c_void_p, POINTER(Member), c_size_t, c_uint32]),
    "oar_server_wait_ready": (c_int32, [c_void_p, c_int64]),
    "oar_server_wait_stopped": (c_int32, [c_void_p, c_int64]),
    "oar_server_problems": (c_int32, [c_void_p, POINTER(c_void_p)]),
    "oar_server_wait_leading": (c_int32, [c_void_p, c_int64, POINTER(c_uint64)]),
    "oar_server_wait_deposed": (c_int32, [c_void_p, c_uint64, c_int64]),
    "oar_server_close": (c_int32, [c_void_p]),
    "oar_server_free": (c_int32, [c_void_p]),
    "oar_client_open": (c_int32, [c_void_p, POINTER(ClientOptions), POINTER(c_void_p)]),
    "oar_server_client": (c_int32, [c_void_p, POINTER(ClientOptions), POINTER(c_void_p)]),
    "oar_client_propose": (c_int32, [c_void_p, POINTER(ProposeOptions), c_void_p, c_size_t, c_int64, POINTER(c_void_p), POINTER(c_size_t)]),
    "oar_client_propose_indexed": (c_int32, [c_void_p, POINTER(ProposeOptions), c_void_p, c_size_t, c_int64, POINTER(c_void_p), POINTER(c_size_t), POINTER(c_uint64)]),
    "oar_client_query": (c_int32, [c_void_p, POINTER(QueryOptions), c_void_p, c_size_t, c_int64, POINTER(c_void_p), POINTER(c_size_t)]),
    "oar_client_barrier": (c_int32, [c_void_p, c_int64]),
    "oar_client_seen": (c_int32, [c_void_p, POINTER(c_uint64)]),
    "oar_client_close": (c_int32, [c_void_p]),
    "oar_client_free": (c_int32, [c_void_p]),
    "oar_kv_get": (c_int32, [c_void_p, c_size_t, POINTER(c_void_p), POINTER(c_size_t)]),
    "oar_kv_put": (c_int32, [c_void_p, c_size_t, c_void_p, c_size_t]),
    "oar_kv_delete": (c_int32, [c_void_p, c_size_t]),
    "oar_kv_rollback": (c_int32, []),
    "oar_kv_release": (c_int32, [c_void_p]),
    "oar_kv_scan": (c_int32, [c_void_p, c_size_t, c_void_p, c_size_t, CFUNCTYPE(c_int32, c_void_p, c_void_p, c_size_t, c_void_p, c_size_t), c_void_p]),
    "oar_cluster_new": (c_int32, [POINTER(ClusterOptions), POINTER(c_void_p)]),
    "oar_cluster_set_machine": (c_int32, [c_void_p, POINTER(ClusterOptions)]),
    "oar_cluster_start": (c_int32, [c_void_p, c_uint64]),
    "oar_cluster_server": (c_int32, [c_void_p, c_uint64, POINTER(c_void_p)]),
    "oar_cluster_leader": (c_int32, [c_void_p, c_int64, POINTER(c_uint64)]),
    "oar_cluster_settle": (c_int32, [c_void_p, c_int64]),
    "oar_cluster_client": (c_int32, [c_void_p, POINTER(ClientOptions), POINTER(c_void_p)]),
    "oar_cluster_stop": (c_int32, [c_void_p, c_uint64]),
    "oar_cluster_crash": (c_int32, [c_void_p, c_uint64]),
    "oar_cluster_split": (c_int32, [c_void_p, POINTER(c_uint64), c_size_t]),
    "oar_cluster_cut": (c_int32, [c_void_p, c_uint64, c_uint64]),
    "oar_cluster_heal": (c_int32, [c_void_p]),
    "oar_cluster_free": (c_int32, [c_void_p]),
    "oar_state_machine_check": (c_int32, [POINTER(CheckOptions), POINTER(c_void_p)]),
    "oar_sim_run": (c_int32, [POINTER(CheckOptions), POINTER(c_void_p)]),
    "oar_propose": (c_int32, [c_void_p, POINTER(ProposeOptions), c_void_p, c_size_t, c_int64, POINTER(c_void_p), POINTER(c_size_t)]),
    "oar_propose_indexed": (c_int32, [c_void_p, POINTER(ProposeOptions), c_void_p, c_size_t, c_int64, POINTER(c_void_p), POINTER(c_size_t), POINTER(c_uint64)]),
    "oar_query": (c_int32, [c_void_p, POINTER(QueryOptions), c_void_p, c_size_t, c_int64, POINTER(c_void_p), POINTER(c_size_t)]),
    "oar_barrier": (c_int32, [c_void_p, c_uint64, c_int64]),
    "oar_barrier_at": (c_int32, [c_void_p, POINTER(QueryOptions), c_int64]),
    "oar_session_open": (c_int32, [c_void_p, c_uint64, c_int64, POINTER(c_uint64)]),
    "oar_session_keep": (c_int32, [c_void_p, c_uint64, c_uint64, c_int64]),
    "oar_session_close": (c_int32, [c_void_p, c_uint64, c_uint64, c_int64]),
    "oar_propose_async": (c_int32, [c_void_p, POINTER(ProposeOptions), c_void_p, c_size_t, CFUNCTYPE(None, c_void_p, c_void_p), c_void_p]),
    "oar_query_async": (c_int32, [c_void_p, POINTER(QueryOptions), c_void_p, c_size_t, CFUNCTYPE(None, c_void_p, c_void_p), c_void_p]),
    "oar_propose_queued": (c_int32, [c_void_p, POINTER(ProposeOptions), c_void_p, c_size_t, c_void_p, c_uint64]),
    "oar_query_queued": (c_int32, [c_void_p, POINTER(QueryOptions), c_void_p, c_size_t, c_void_p, c_uint64]),
    "oar_propose_start": (c_int32, [c_void_p, POINTER(ProposeOptions), c_void_p, c_size_t, POINTER(c_void_p)]),
    "oar_query_start": (c_int32, [c_void_p, POINTER(QueryOptions), c_void_p, c_size_t, POINTER(c_void_p)]),
    "oar_call_wait": (c_int32, [c_void_p, c_int64, POINTER(c_void_p), POINTER(c_size_t)]),
    "oar_call_index": (c_int32, [c_void_p, POINTER(c_uint64)]),
    "oar_call_cancel": (c_int32, [c_void_p]),
    "oar_call_free": (c_int32, [c_void_p]),
    "oar_client_propose_async": (c_int32, [c_void_p, POINTER(ProposeOptions), c_void_p, c_size_t, CFUNCTYPE(None, c_void_p, c_void_p), c_void_p]),
    "oar_client_query_async": (c_int32, [c_void_p, POINTER(QueryOptions), c_void_p, c_size_t, CFUNCTYPE(None, c_void_p, c_void_p), c_void_p]),
    "oar_client_propose_queued": (c_int32, [c_void_p, POINTER(ProposeOptions), c_void_p, c_size_t, c_void_p, c_uint64]),
    "oar_client_query_queued": (c_int32, [c_void_p, POINTER(QueryOptions), c_void_p, c_size_t, c_void_p, c_uint64]),
    "oar_client_propose_start": (c_int32, [c_void_p, POINTER(ProposeOptions), c_void_p, c_size_t, POINTER(c_void_p)]),
    "oar_client_query_start": (c_int32, [c_void_p, POINTER(QueryOptions), c_void_p, c_size_t, POINTER(c_void_p)]),
    "oar_client_propose_batch": (c_int32, [c_void_p, POINTER(ProposeOptions), c_void_p, POINTER(c_size_t), c_size_t, c_void_p, c_uint64]),
    "oar_client_query_batch": (c_int32, [c_void_p, POINTER(QueryOptions), c_void_p, POINTER(c_size_t), c_size_t, c_void_p, c_uint64]),
    "oar_queue_new": (c_int32, [POINTER(c_void_p)]),
    "oar_queue_next": (c_int32, [c_void_p, c_int64, POINTER(Completion), c_size_t, c_size_t, POINTER(c_size_t)]),
    "oar_queue_fd": (c_int32, [c_void_p, POINTER(c_int)]),
    "oar_queue_cancel": (c_int32, [c_void_p, c_uint64]),
    "oar_queue_close": (c_int32, [c_void_p]),
    "oar_queue_free": (c_int32, [c_void_p]),
    "oar_server_feed": (c_int32, [c_void_p, POINTER(FeedOptions), POINTER(c_void_p)]),
    "oar_client_feed": (c_int32, [c_void_p, POINTER(FeedOptions), POINTER(c_void_p)]),
    "oar_feed_next": (c_int32, [c_void_p, c_int64, POINTER(FeedBatch)]),
    "oar_feed_fd": (c_int32, [c_void_p, POINTER(c_int)]),
    "oar_feed_close": (c_int32, [c_void_p]),
    "oar_feed_free": (c_int32, [c_void_p]),
    "oar_events_open": (c_int32, [c_void_p, POINTER(EventsOptions), POINTER(c_void_p)]),
    "oar_events_next": (c_int32, [c_void_p, c_int64, POINTER(Event)]),
    "oar_events_free": (c_int32, [c_void_p]),
    "oar_server_register_kind": (c_int32, [c_void_p, c_char_p, POINTER(Kind), c_void_p]),
    "oar_shard_attach": (c_int32, [POINTER(Shard), POINTER(ShardMachine)]),
    "oar_client_create_shards": (c_int32, [c_void_p, c_char_p, POINTER(ShardOptions), c_int64, POINTER(c_void_p)]),
    "oar_client_shards": (c_int32, [c_void_p, c_char_p, c_int64, POINTER(c_void_p)]),
    "oar_shards_options": (c_int32, [c_void_p, POINTER(ShardOptions)]),
    "oar_shards_client_for": (c_int32, [c_void_p, c_void_p, c_size_t, POINTER(c_void_p)]),
    "oar_shards_client": (c_int32, [c_void_p, c_uint32, POINTER(c_void_p)]),
    "oar_shard_of": (c_int32, [c_void_p, c_size_t, c_uint32, POINTER(c_uint32)]),
    "oar_server_open_group": (c_int32, [c_void_p, c_uint64, POINTER(GroupOptions)]),
    "oar_server_close_group": (c_int32, [c_void_p, c_uint64, c_int64]),
    "oar_server_erase_group": (c_int32, [c_void_p, c_uint64, c_int64]),
    "oar_server_wait_group_ready": (c_int32, [c_void_p, c_uint64, c_int64]),
    "oar_backup_machine": (c_int32, [POINTER(BackupSource), c_char_p, POINTER(BackupInfo)]),
    "oar_server_profile": (c_int32, [c_void_p, c_uint64, c_uint64, POINTER(c_void_p)]),
    "oar_client_profile": (c_int32, [c_void_p, c_uint64, c_int64, POINTER(c_void_p)]),
    "oar_profile_tag": (c_char_p, [POINTER(Profile), c_char_p]),
    "oar_recognize": (c_int32, [c_void_p, c_size_t, POINTER(c_uint32)]),
    "oar_server_accept": (c_int32, [c_void_p, c_int, c_void_p, c_size_t]),
    "oar_config_use_database": (c_int32, [c_void_p, POINTER(Database), c_void_p]),
    "oar_database_check": (c_int32, [POINTER(Database), c_void_p, c_char_p]),
    "oar_config_use_network": (c_int32, [c_void_p, POINTER(Network), c_void_p]),
    "oar_network_check": (c_int32, [POINTER(Network), c_void_p]),
    "oar_config_new": (c_int32, [POINTER(c_void_p)]),
    "oar_config_load_file": (c_int32, [c_char_p, POINTER(c_void_p)]),
    "oar_config_parse": (c_int32, [c_char_p, c_size_t, c_char_p, POINTER(c_void_p)]),
    "oar_config_generate": (c_int32, [c_uint32, c_char_p, c_uint16, POINTER(c_void_p)]),
    "oar_config_set": (c_int32, [c_void_p, c_char_p, c_char_p]),
    "oar_config_value": (c_int32, [c_void_p, c_char_p, POINTER(c_void_p)]),
    "oar_config_validate": (c_int32, [c_void_p]),
    "oar_config_members": (c_int32, [c_void_p, POINTER(c_uint64), c_size_t, POINTER(c_size_t)]),
    "oar_config_dump": (c_int32, [c_void_p, POINTER(c_void_p)]),
    "oar_config_write_file": (c_int32, [c_void_p, c_char_p]),
    "oar_config_free": (c_int32, [c_void_p]),
    "oar_server_format": (c_int32, [c_void_p, c_uint64]),
    "oar_server_format_joining": (c_int32, [c_void_p, c_uint64]),
    "oar_server_restore": (c_int32, [c_void_p, c_uint64, c_char_p]),
    "oar_server_restore_with": (c_int32, [c_void_p, c_uint64, POINTER(RestoreOptions), c_char_p, POINTER(BackupInfo)]),
    "oar_server_open": (c_int32, [c_void_p, c_uint64, POINTER(ServerOptions), POINTER(c_void_p)]),
    "oar_server_start": (c_int32, [c_void_p]),
    "oar_client_bootstrap": (c_int32, [c_void_p, c_int64]),
    "oar_server_create": (c_int32, [c_void_p, POINTER(Member), c_size_t]),
    "oar_server_create_from_backup": (c_int32, [c_void_p, c_char_p]),
    "oar_server_join": (c_int32, [c_void_p, c_char_p, c_uint32, c_int64]),
    "oar_server_leave": (c_int32, [c_void_p, c_int64]),
    "oar_server_group_info": (c_int32, [c_void_p, c_uint64, POINTER(GroupInfo)]),
    "oar_server_identity": (c_int32, [c_void_p, POINTER(Identity)]),
    "oar_server_status_json": (c_int32, [c_void_p, POINTER(c_void_p)]),
    "oar_server_metrics": (c_int32, [c_void_p, POINTER(c_void_p)]),
    "oar_client_status_json": (c_int32, [c_void_p, c_int64, POINTER(c_void_p)]),
    "oar_client_members_json": (c_int32, [c_void_p, c_int64, POINTER(c_void_p)]),
    "oar_change_membership": (c_int32, [c_void_p, POINTER(Order), c_int64, POINTER(c_void_p), POINTER(c_size_t)]),
    "oar_plan_membership": (c_int32, [c_void_p, POINTER(Order), c_int64, POINTER(c_void_p), POINTER(c_size_t)]),
    "oar_members": (c_int32, [c_void_p, c_uint64, c_int64, POINTER(c_void_p), POINTER(c_size_t)]),
    "oar_transfer_leadership": (c_int32, [c_void_p, c_uint64, c_uint64, c_int64]),
    "oar_step_down": (c_int32, [c_void_p, c_uint64, c_int64]),
    "oar_order_async": (c_int32, [c_void_p, POINTER(Order), CFUNCTYPE(None, c_void_p, c_void_p), c_void_p]),
    "oar_order_queued": (c_int32, [c_void_p, POINTER(Order), c_void_p, c_uint64]),
    "oar_order_start": (c_int32, [c_void_p, POINTER(Order), POINTER(c_void_p)]),
    "oar_membership_read": (c_int32, [c_void_p, c_size_t, POINTER(Membership)]),
    "oar_member_read": (c_int32, [c_void_p, c_size_t, c_uint32, POINTER(Member)]),
    "oar_plan_read": (c_int32, [c_void_p, c_size_t, POINTER(Plan)]),
    "oar_plan_member_read": (c_int32, [c_void_p, c_size_t, c_uint32, POINTER(PlanMember)]),
    "oar_plan_stage": (c_int32, [c_void_p, c_size_t, c_uint32, POINTER(c_void_p), POINTER(c_size_t)]),
    "oar_client_change_membership": (c_int32, [c_void_p, POINTER(Order), c_int64, POINTER(c_void_p), POINTER(c_size_t)]),
    "oar_client_plan_membership": (c_int32, [c_void_p, POINTER(Order), c_int64, POINTER(c_void_p), POINTER(c_size_t)]),
    "oar_client_members": (c_int32, [c_void_p, c_int64, POINTER(c_void_p), POINTER(c_size_t)]),
    "oar_client_transfer_leadership": (c_int32, [c_void_p, c_uint64, c_int64]),
    "oar_client_step_down": (c_int32, [c_void_p, c_int64]),
    "oar_client_order_async": (c_int32, [c_void_p, POINTER(Order), CFUNCTYPE(None, c_void_p, c_void_p), c_void_p]),
    "oar_client_order_queued": (c_int32, [c_void_p, POINTER(Order), c_void_p, c_uint64]),
    "oar_client_order_start": (c_int32, [c_void_p, POINTER(Order), POINTER(c_void_p)]),
    "oar_cluster_add": (c_int32, [c_void_p, POINTER(Change)]),
    "oar_cluster_replace": (c_int32, [c_void_p, c_uint64, POINTER(Change)]),
    "oar_server_snapshot": (c_int32, [c_void_p, c_uint64, c_int64]),
    "oar_client_backup": (c_int32, [c_void_p, c_char_p, c_int64]),
    "oar_client_backup_with": (c_int32, [c_void_p, POINTER(BackupOptions), c_char_p, c_int64, POINTER(BackupInfo)]),
    "oar_client_upgrade": (c_int32, [c_void_p, c_uint32, c_int64, POINTER(UpgradeInfo), POINTER(c_void_p)]),
    "oar_client_verify": (c_int32, [c_void_p, c_uint32, c_int64, POINTER(c_uint32), POINTER(c_void_p)]),
    "oar_client_replace_state": (c_int32, [c_void_p, c_uint64, c_int64]),
    "oar_client_release_quarantine": (c_int32, [c_void_p, c_uint64, c_int64]),
    "oar_client_list_shards_json": (c_int32, [c_void_p, c_int64, POINTER(c_void_p)]),
    "oar_client_delete_shards": (c_int32, [c_void_p, c_char_p, c_int64]),
    "oar_client_drain": (c_int32, [c_void_p, c_uint64, c_int64]),
    "oar_client_cancel_drain": (c_int32, [c_void_p, c_uint64, c_int64]),
    "oar_client_balance": (c_int32, [c_void_p, c_int64]),
    "oar_runtime_configure": (c_int32, [POINTER(RuntimeOptions)]),
    "oar_debug_counts": (c_int32, [POINTER(Counts)]),
    "oar_shutdown": (c_int32, [c_int64]),
    "oar_work_next": (c_int32, [c_void_p, c_uint32, c_int64, POINTER(Work)]),
    "oar_work_done": (c_int32, [c_void_p, c_uint64, c_int32, c_void_p, c_size_t]),
    "oar_work_answer": (c_int32, [c_void_p, c_uint64, c_int32, c_void_p, c_size_t]),
    "oar_work_abandon": (c_int32, [c_void_p]),
}
