/*
 * oarlock.h: the C interface of liboarlock, a replicated log for applications.
 *
 * An application implements an oar_state_machine (apply, query, snapshot, restore), and opens an oar_server with it on
 * each machine. All servers of a cluster execute the same commands in the same order. A process without a server uses
 * an oar_client.
 *
 * These rules hold for every function, unless its comment says otherwise:
 *
 *   - Threads: you may call every function from any thread, even while another thread closes the same handle.
 *   - Errors: a function that can fail returns an oar_status; OAR_OK is 0. oar_last_error() and oar_last_error_detail()
 *     describe the last failure of the calling thread. Output parameters come last. After a failure, pointers and
 *     handles in them are NULL, and lengths are 0.
 *   - Handles: oar_config, oar_server, oar_client, oar_call, oar_queue, oar_events and oar_cluster are numbers, not
 *     addresses. If a handle is NULL, freed or of another type, the function returns OAR_ERR_HANDLE and does not crash.
 *     If another thread frees a handle during a call, the call fails before the free returns. All other pointers must
 *     be valid.
 *   - Bytes: they have a pointer and a length. With length 0, the pointer may be NULL. The library reads bytes that you
 *     pass before the function returns. Release bytes that you receive through `void **` or `char **` with oar_free. If
 *     you pass NULL there, you do not receive them.
 *   - Structs: initialise each one with OAR_INIT(&options), including those that the library fills in. It sets
 *     struct_size, and all other members to 0 (their default). Reserved members and unknown flags must be 0, or the
 *     function returns OAR_ERR_FLAGS. Later versions only add members at the end, except to oar_entry, which never
 *     changes.
 *   - Time: durations are in nanoseconds. OAR_FOREVER waits without a limit, and 0 does not wait. Other negative values
 *     are OAR_ERR_ARGUMENT.
 *   - Callbacks: user_data is their first argument. A callback must not leave with a C++ exception or longjmp. It must
 *     not wait for the library: functions with a timeout, functions that end in _start, and functions that start,
 *     close, free or inspect a server or a client return OAR_ERR_WOULD_DEADLOCK in a callback. Functions that end in
 *     _async and _queued are allowed.
 *   - fork(): in a forked child, every function returns OAR_ERR_FORKED. exec and posix_spawn work. As long as the child
 *     runs, it keeps the listening ports of its parent occupied.
 *   - Process: the library prints nothing, and reads no environment variables except those of the Go runtime. The Go
 *     runtime handles SIGSEGV, SIGBUS, SIGFPE, SIGPIPE and SIGURG, and passes signals that are not its own to the
 *     handlers that were installed before the library was loaded. Install later handlers with SA_ONSTACK.
 *
 * Linux with glibc 2.34 or later, 64 bit. Compiles as C89 to C23 and as C++98 to C++20. MIT licence.
 */
#ifndef OARLOCK_H
#define OARLOCK_H

#include <stddef.h>
#include <stdint.h>
#include <string.h>

#ifdef __cplusplus
extern "C" {
#endif

#if defined(__GNUC__)
#define OAR_API __attribute__((visibility("default")))
#else
#define OAR_API
#endif

/* ---- Versions ---------------------------------------------------------------------------------------------------- */

/* The version of the ABI that this header describes. A library works with every header that has the same major number
 * and the same or a lower minor number. */
#define OAR_ABI_MAJOR 1
#define OAR_ABI_MINOR 2

/* ---- Statuses ---------------------------------------------------------------------------------------------------- */

/* The class of a status, as bits. Check OAR_CLASS_MAYBE_COMMITTED first: if it is set, the command may have been
 * executed, or may be later, and proposing it again without a session could execute it twice. If neither that bit nor
 * OAR_CLASS_APPLIED is set, this attempt was not executed and never will be.
 *
 * The class describes one attempt. If an earlier attempt may have been executed, a later refusal does not change
 * that. In a session you may always propose the same sequence again: it is executed once. */
#define OAR_CLASS_RETRYABLE 1u       /* the same call may succeed later, or with REDIRECT at another server */
#define OAR_CLASS_MAYBE_COMMITTED 2u /* the outcome of a proposal is not known */
#define OAR_CLASS_REDIRECT 4u        /* ask another server; the detail may name it */
#define OAR_CLASS_FATAL 8u           /* this server does not work until somebody acts; read the text */
#define OAR_CLASS_APPLIED 16u        /* the command was executed */

/* Every status: X(name, number, class, text). Numbers from 1 are for wrong usage, from 100 for the flow of calls,
 * from 200 for the cluster, from 300 for storage, from 400 for the state machine, from 500 for the library. A number
 * never changes its meaning. */
#define OAR_STATUS_LIST(X)                                                                                             \
    X(OAR_OK, 0, 0u, "success")                                                                                        \
    X(OAR_ERR_ARGUMENT, 1, 0u, "invalid argument")                                                                     \
    X(OAR_ERR_HANDLE, 2, 0u, "invalid handle: freed, or of another type")                                              \
    X(OAR_ERR_STRUCT_SIZE, 3, 0u, "invalid struct_size: use OAR_INIT")                                                 \
    X(OAR_ERR_FLAGS, 4, 0u, "unknown flag, or a reserved member that is not 0")                                        \
    X(OAR_ERR_CONFIG, 5, 0u, "invalid configuration")                                                                  \
    X(OAR_ERR_ORDER, 6, 0u, "called too early, too late or twice")                                                     \
    X(OAR_ERR_WOULD_DEADLOCK, 7, 0u, "not allowed in a callback: the call would wait forever")                         \
    X(OAR_ERR_FORKED, 8, 8u, "the library does not work in a forked child; use exec or posix_spawn")                   \
    X(OAR_ERR_ABI, 9, 0u, "the library does not fit the header: older, or another major version")                      \
    X(OAR_ERR_NO_MEMORY, 10, 1u, "out of memory; nothing was changed")                                                 \
    X(OAR_ERR_TOO_LARGE, 11, 0u, "larger than the server's limits allow")                                              \
    X(OAR_ERR_MALFORMED, 12, 0u, "the server cannot read the request")                                                 \
    X(OAR_ERR_UNSUPPORTED, 13, 0u, "not supported by this version or state machine")                                   \
    X(OAR_ERR_NOT_FOUND, 14, 0u, "no such file or member")                                                             \
    X(OAR_ERR_EXISTS, 15, 0u, "the file already exists")                                                               \
    X(OAR_ERR_TIMEOUT, 100, 1u, "timeout; nothing was changed")                                                        \
    X(OAR_ERR_UNKNOWN, 101, 2u, "outcome unknown: the command may have been executed, or may be later")                \
    X(OAR_ERR_NOT_SENT, 102, 1u, "ended before anything was sent")                                                     \
    X(OAR_ERR_BUSY, 103, 1u, "a queue is full, or a membership change cannot begin yet: try again later")              \
    X(OAR_ERR_CLOSED, 104, 0u, "closed")                                                                               \
    X(OAR_ERR_INTERRUPTED, 105, 1u, "interrupted by a signal")                                                         \
    X(OAR_ERR_PENDING, 106, 2u, "not complete yet: wait again, and do not begin another one")                          \
    X(OAR_ERR_CANCELLED, 107, 0u, "cancelled by the caller")                                                           \
    X(OAR_ERR_NOT_LEADER, 200, 5u, "another server is leader")                                                         \
    X(OAR_ERR_NO_LEADER, 201, 1u, "there is no leader at the moment")                                                  \
    X(OAR_ERR_NOT_READY, 202, 1u, "the server is not ready yet")                                                       \
    X(OAR_ERR_NO_GROUP, 203, 0u, "this server does not have that group")                                               \
    X(OAR_ERR_SESSION_EXPIRED, 204, 0u, "the session does not exist or has expired")                                   \
    X(OAR_ERR_SEQUENCE, 205, 0u, "the sequence is outside of the session's window")                                    \
    X(OAR_ERR_CLUSTER, 206, 0u, "the server belongs to a different cluster")                                           \
    X(OAR_ERR_VERSION, 207, 0u, "the two sides have no common version of the protocol")                                \
    X(OAR_ERR_REFUSED, 208, 8u, "the other servers refuse this one: unrecognized store, removed, or lost data")        \
    X(OAR_ERR_ADDRESS, 209, 1u, "cannot listen on the address: it is in use, or not of this machine")                  \
    X(OAR_ERR_BEHIND, 210, 5u, "this server is too far behind to answer the query")                     \
    X(OAR_ERR_CHANGE_IMPOSSIBLE, 211, 0u, "the change does not fit the current membership")                            \
    X(OAR_ERR_CHANGE_OPEN, 212, 1u, "another membership change is in progress")                                        \
    X(OAR_ERR_CHANGE_MOVED, 213, 0u, "the membership has changed: look at it again")                                   \
    X(OAR_ERR_CHANGE_UNSAFE, 214, 1u, "the change could cost the group its majority; force skips this check")          \
    X(OAR_ERR_CHANGE_GIVEN_UP, 215, 1u, "a new server did not catch up, or it was cancelled: nothing was changed") \
    X(OAR_ERR_TRANSFER_TARGET, 216, 1u, "the chosen server cannot become leader now, or no other one can")             \
    X(OAR_ERR_TRANSFER_OPEN, 217, 1u, "another leadership transfer is in progress")                                    \
    X(OAR_ERR_TRANSFER_FAILED, 218, 1u, "the other server did not take over in time; the old leader stays leader")     \
    X(OAR_ERR_DISK_FULL, 219, 1u, "no majority of the servers has disk space for new commands; reads still work")      \
    X(OAR_ERR_DENIED, 220, 0u, "the client's certificate lacks a right, which the text names")                         \
    X(OAR_ERR_STORAGE, 300, 8u, "the log or its disk failed")                                                          \
    X(OAR_ERR_NOT_FORMATTED, 301, 0u, "there is no store in the directory: check that its disk is mounted") \
    X(OAR_ERR_FORMATTED, 302, 0u, "there is already a store in the directory")                                         \
    X(OAR_ERR_IN_USE, 303, 1u, "another process has the store open")                                                   \
    X(OAR_ERR_DAMAGED, 304, 8u, "the store is damaged")                                                                \
    X(OAR_ERR_FORMAT_VERSION, 305, 0u, "a newer version wrote the store")                                              \
    X(OAR_ERR_IO, 306, 1u, "the operating system refused a file or a connection")                                      \
    X(OAR_ERR_STATE_MACHINE, 400, 8u, "the state machine failed")                                                      \
    X(OAR_ERR_FENCED, 401, 8u, "the replica has stopped after a failure")                                              \
    X(OAR_ERR_RESULT_TOO_LARGE, 402, 16u, "executed, but the result was longer than the limit and is lost")            \
    X(OAR_ERR_QUERY, 403, 0u, "the state machine returned an error for the query")                                     \
    X(OAR_ERR_ANSWER_TOO_LARGE, 404, 0u, "the query's answer is longer than the limit")                                \
    X(OAR_ERR_SNAPSHOT, 405, 1u, "the state machine could not take a snapshot; the replica still runs")                \
    X(OAR_ERR_CHECK_FAILED, 406, 0u, "the state machine breaks a rule; the text and the report say which one")         \
    X(OAR_ERR_INTERNAL, 500, 2u, "a bug of the library; please report it with its text")

/* A status is one of the numbers below. */
typedef int32_t oar_status;

enum oar_status_number {
#define OAR_STATUS_MEMBER_(name, number, class_bits, text) name = number,
    OAR_STATUS_LIST(OAR_STATUS_MEMBER_)
#undef OAR_STATUS_MEMBER_
    OAR_STATUS_MAX_ = 9999
};

/* ---- Types ------------------------------------------------------------------------------------------------------- */

typedef struct oar_config oar_config; /* the configuration of a cluster */
typedef struct oar_server oar_server; /* a server in this process */
typedef struct oar_client oar_client; /* a client of a cluster */
typedef struct oar_call oar_call;     /* a proposal or a query that was started */
typedef struct oar_queue oar_queue;   /* results of calls, for a thread of the program */
typedef struct oar_events oar_events; /* events of a server, for a thread of the program */
typedef struct oar_cluster oar_cluster; /* a cluster in memory, for tests */

/* These five are not handles. They are valid during the callback or the work that received them, on one thread at a
 * time. */
typedef struct oar_records oar_records; /* receives stored records */
typedef struct oar_results oar_results; /* receives the results of a batch */
typedef struct oar_buf oar_buf;         /* receives one answer */
typedef struct oar_writer oar_writer;   /* receives a snapshot */
typedef struct oar_reader oar_reader;   /* returns a snapshot */

#define OAR_FOREVER ((int64_t)-1)
#define OAR_SECOND ((int64_t)1000000000)
#define OAR_MILLISECOND ((int64_t)1000000)

/* Sets all members of a struct to their defaults. */
#define OAR_INIT(p) oar_init_((p), sizeof *(p))
static __inline__ void oar_init_(void *at, size_t size) {
    uint32_t struct_size;
    struct_size = (uint32_t)size;
    memset(at, 0, size);
    memcpy(at, &struct_size, sizeof struct_size);
}

/* The group of a server that has only one. Where a function takes a group, 0 means this one. */
#define OAR_GROUP_DEFAULT ((uint64_t)1)

/* ---- Library ----------------------------------------------------------------------------------------------------- */

/* The version of the library, such as "1.0.0". The string is static. Works after fork. */
OAR_API const char *oar_version(void);

/* Checks that the library fits the header with which the program was compiled. Call OAR_CHECK_ABI() first. */
OAR_API oar_status oar_check_abi(uint32_t abi_major, uint32_t abi_minor);
#define OAR_CHECK_ABI() oar_check_abi(OAR_ABI_MAJOR, OAR_ABI_MINOR)

/* The name of a status ("OAR_ERR_BUSY"), its meaning as a text, and its OAR_CLASS_ bits. The strings are static. For
 * an unknown number the text is "unknown status", and the class OAR_CLASS_MAYBE_COMMITTED. Works after fork. */
OAR_API const char *oar_status_name(oar_status status);
OAR_API const char *oar_status_text(oar_status status);
OAR_API uint32_t oar_status_class(oar_status status);

/* The text of the last failure on this thread: what is wrong and what to do. It is empty if there was none, and
 * valid until the next failure on this thread. */
OAR_API const char *oar_last_error(void);

typedef struct oar_error_detail {
    uint32_t struct_size;
    oar_status status;           /* what the function returned */
    oar_status cause;            /* the reason for an unknown outcome or of a timeout; otherwise the same as status */
    uint32_t class_bits;         /* OAR_CLASS_ bits of status, and OAR_CLASS_FATAL of cause */
    uint64_t leader;             /* with OAR_CLASS_REDIRECT: the id of the leader; 0: not known */
    const char *leader_address;  /* its address for clients, or empty; valid as long as oar_last_error */
    int32_t system_error;        /* the errno of the operating system, or 0 */
    uint32_t reserved;
} oar_error_detail;

/* The last failure on this thread, as numbers. */
OAR_API oar_status oar_last_error_detail(oar_error_detail *detail);

/* Releases memory that the library has returned. NULL is allowed. Works after fork. */
OAR_API void oar_free(void *memory);

typedef struct oar_runtime_options {
    uint32_t struct_size;
    int32_t gc_percent;         /* GOGC of the Go runtime; its default is 100 */
    int64_t memory_bytes_soft;  /* GOMEMLIMIT of the Go runtime, a soft limit */
    int32_t processors;         /* GOMAXPROCS of the Go runtime: threads that run at the same time */
    uint32_t flags;             /* 0 */
} oar_runtime_options;

/* Changes settings of the Go runtime for this process. Members that are 0 change nothing. The Go runtime reads GOGC,
 * GOMEMLIMIT and GOMAXPROCS only when the library is loaded; this function also works later. */
OAR_API oar_status oar_runtime_configure(const oar_runtime_options *options);

typedef struct oar_counts {
    uint32_t struct_size;
    uint32_t goroutines;  /* of the Go runtime */
    uint32_t configs;     /* open handles of each type */
    uint32_t servers;
    uint32_t clients;
    uint32_t calls;       /* handles of calls, and calls without a handle that have not ended */
    uint32_t queues;
    uint32_t events;
    uint64_t bytes;       /* C memory of the library, without what you must free */
    uint32_t clusters;    /* their servers count as servers too */
    uint32_t reserved;
} oar_counts;

/* Counts open handles and memory, for tests that look for leaks. */
OAR_API oar_status oar_debug_counts(oar_counts *counts);

/* Closes all servers and clients within the timeout, for example before a plug-in is unloaded. You must still free
 * the handles. You may use the library again afterwards. */
OAR_API oar_status oar_shutdown(int64_t timeout);

/* ---- Configuration ----------------------------------------------------------------------------------------------- */

/* Returns a configuration with all defaults, without a cluster id and without members. */
OAR_API oar_status oar_config_new(oar_config **config);

/* Reads the configuration file of a cluster. The error lists everything that is wrong, with line numbers.
 * OAR_ERR_NOT_FOUND: there is no such file. */
OAR_API oar_status oar_config_load_file(const char *path, oar_config **config);

/* Reads a configuration from a text. Errors name path, and relative paths in the text are resolved against the folder
 * of path. If path is NULL, they are resolved against the current folder. */
OAR_API oar_status oar_config_parse(const char *text, size_t text_len, const char *path, oar_config **config);

/* Returns the configuration of a new cluster on this machine, with a random cluster id. The servers have the ids 1
 * to `members`, consecutive ports of 127.0.0.1 from port_first, and data directories in data_dir.
 *
 * Generate a configuration only once: write it with oar_config_write_file, and call oar_server_format for each
 * member. Later starts load the file. */
OAR_API oar_status oar_config_generate(uint32_t members, const char *data_dir, uint16_t port_first, oar_config **config);

/* Changes one setting, named as in the file: "timing.heartbeat_interval" to "60ms". The key of a member contains its
 * id: "member.2.address". Settings that contradict each other are reported by oar_config_validate, and when the
 * configuration is used. */
OAR_API oar_status oar_config_set(oar_config *config, const char *key, const char *value);

/* Returns the value of a setting, as text that oar_config_set accepts. */
OAR_API oar_status oar_config_value(oar_config *config, const char *key, char **value);

/* Checks the whole configuration. The error lists everything that is wrong. */
OAR_API oar_status oar_config_validate(oar_config *config);

/* Writes up to `room` member ids to ids, and the number of members to *count. If room is 0, ids may be
 * NULL. */
OAR_API oar_status oar_config_members(oar_config *config, uint64_t *ids, size_t room, size_t *count);

/* Returns the configuration as TOML. */
OAR_API oar_status oar_config_dump(oar_config *config, char **toml);

/* Writes the configuration to a new file. It never overwrites a file: OAR_ERR_EXISTS. From now on, relative paths are
 * resolved against the folder of the file. */
OAR_API oar_status oar_config_write_file(oar_config *config, const char *path);

/* Releases the configuration. Servers and clients keep what they need of it. NULL is allowed. */
OAR_API oar_status oar_config_free(oar_config *config);

/* ---- State machine ----------------------------------------------------------------------------------------------- */

/* A committed command. This struct never changes, because callbacks receive arrays of it. */
typedef struct oar_entry {
    uint64_t index;       /* the position in the log; it increases, but not always by 1 */
    uint64_t term;        /* the term of the leader that received the command */
    int64_t time;         /* cluster time in nanoseconds, which never decreases; the only clock a state machine may use */
    const void *command;  /* valid until the callback returns; do not modify it. NULL if empty */
    size_t command_len;
    uint64_t reserved;
} oar_entry;

/* A key and a value that the library stores in the storage of a state machine. This struct never changes, because
 * callbacks receive arrays of it. */
typedef struct oar_record {
    const void *key;
    size_t key_len;
    const void *value;    /* NULL: delete the key. An empty value is not NULL */
    size_t value_len;
    uint64_t reserved;
} oar_record;

/* The application, as callbacks that the library calls.
 *
 * All servers must get the same state and the same results from the same commands. So the state must depend only on
 * the commands: use no clock except oar_entry.time, no random numbers, no addresses, no environment, and no I/O that
 * could give a different result on another server.
 *
 * Threads: the callbacks are called one at a time, on a library thread (not always the same one). Two exceptions:
 * snapshot_write and snapshot_release run on another thread while commands are executed, and with
 * OAR_MACHINE_CONCURRENT_QUERIES query runs on several threads.
 *
 * A callback returns OAR_OK, or another status if it fails. Return oar_fail("what and why") to add a text. The
 * comment of each callback says what a failure causes. */
typedef struct oar_state_machine {
    uint32_t struct_size;
    uint32_t flags; /* OAR_MACHINE_ bits */

    /* Required. Executes `count` committed commands in the order of the log. Add one result for each with
     * oar_results_add, or in pieces with oar_results_append and oar_results_end. Missing results at the end are
     * empty.
     *
     * A command has the bytes that a client has sent: it may be invalid or empty, with a NULL pointer. Refuse it
     * with a result, not with a failure. After a failure the replica stops, because no entry may be skipped. Callers
     * that wait receive OAR_ERR_UNKNOWN with cause OAR_ERR_STATE_MACHINE, and later ones OAR_ERR_FENCED, both with
     * the text. */
    oar_status (*apply)(void *user_data, const oar_entry *entries, size_t count, oar_results *results);

    /* Required. Reads from the state without changing it, and returns the answer with oar_buf_append. After a failure
     * the caller receives OAR_ERR_QUERY with the text. */
    oar_status (*query)(void *user_data, const void *query, size_t query_len, oar_buf *answer);

    /* Captures the current state. Commands wait until it returns, so it must be quick. *snapshot is passed to
     * snapshot_write and snapshot_release. After a failure the server tries again later.
     *
     * Set this callback, snapshot_write and restore together, or none of the three. Without them, the log grows
     * forever, and a restart executes all of it again. */
    oar_status (*snapshot_prepare)(void *user_data, void **snapshot);

    /* Writes the captured state with oar_writer_write, which waits if the disk is slow. Called at most once for each
     * capture. */
    oar_status (*snapshot_write)(void *user_data, void *snapshot, oar_writer *writer);

    /* Releases a capture. Called exactly once for each, after snapshot_write or instead of it. It may be NULL. */
    void (*snapshot_release)(void *user_data, void *snapshot);

    /* Replaces the state with the state in a snapshot. Read it with oar_reader_read to its end: if bytes are left,
     * OAR_OK counts as a failure. After a failure the replica stops, and the state machine is not used any more. If a
     * failure leaves only part of a state, snapshot_prepare must fail from then on. It is simplest to read into a
     * new state, and to use it only at the end. */
    oar_status (*restore)(void *user_data, oar_reader *reader);

    /* Optional, for timers; set both or none. If a timer is pending, next_due returns nonzero and sets *time to the
     * cluster time at which it is due. It must depend only on the state. expire executes what is due at `time`. If
     * next_due does not return a later time afterwards, the replica stops. */
    int (*next_due)(void *user_data, int64_t *time);
    oar_status (*expire)(void *user_data, uint64_t index, int64_t time);

    /* Optional. A hash of the state. Servers that have executed the same entries must return the same hash. */
    uint64_t (*state_hash)(void *user_data);

    /* Optional. Releases user_data. Called exactly once, after all other callbacks, by the oar_server_free that
     * returns OAR_OK. It is not called if oar_server_open has failed. */
    void (*destroy)(void *user_data);

    /* Since ABI 1.2. Optional; set both or none. They are for a machine with its own storage, such as SQLite, RocksDB or a
     * file. After a restart the machine continues with the stored state. The library has a few records that must be
     * stored in the same transaction as the state, so that both always have the same index.
     *
     * load is the first call after a start. It sets *index to the index of the last stored commit (0: the storage is
     * new), and returns all stored records with oar_records_add, in any order.
     *
     * commit stores three things in one transaction: `index`, the records, and all changes made by apply, expire and
     * restore since the last commit. With OAR_COMMIT_ALL, which is set after restore, delete all records that are not
     * in the list. commit is also called if the state has not changed. After a crash the storage may have the state of
     * an earlier commit, but never a part of one. A failure stops the replica. */
    oar_status (*load)(void *user_data, uint64_t *index, oar_records *records);
    oar_status (*commit)(void *user_data, uint64_t index, uint32_t flags, const oar_record *records, size_t record_count);
} oar_state_machine;

#define OAR_COMMIT_ALL 1u /* the records replace those that were stored */

#define OAR_MACHINE_CONCURRENT_QUERIES 1u /* query may run on several threads, at the same time as apply */
/* Commands may have different results when they are executed again after a restart. Without this flag, a different
 * result stops the replica: it usually means that the machine did not start empty. A new version of the program may
 * have different results (oar_server_options.program). Programs compiled for ABI 1.1 are not checked. */
#define OAR_MACHINE_RESULTS_VARY 2u

/* Returns OAR_ERR_STATE_MACHINE, and attaches a text, which is copied. Use it to return a failure from a callback. */
OAR_API oar_status oar_fail(const char *text);

/* Add the results of a batch. They fail only with OAR_ERR_NO_MEMORY, or with OAR_ERR_ARGUMENT if there are more
 * results than entries. */
OAR_API oar_status oar_results_add(oar_results *results, const void *result, size_t result_len);
OAR_API oar_status oar_results_append(oar_results *results, const void *piece, size_t piece_len);
OAR_API oar_status oar_results_end(oar_results *results);

/* Appends bytes to an answer. */
OAR_API oar_status oar_buf_append(oar_buf *buf, const void *bytes, size_t bytes_len);

/* Adds a stored record in `load`, or in `read` of a database. */
OAR_API oar_status oar_records_add(oar_records *records, const void *key, size_t key_len, const void *value, size_t value_len);

/* Writes the next bytes of a snapshot. If it fails, return its status from snapshot_write. */
OAR_API oar_status oar_writer_write(oar_writer *writer, const void *bytes, size_t bytes_len);

/* Reads the next bytes of a snapshot into buffer, and sets *got to their number. *got is smaller than buffer_len
 * only at the end of the snapshot. Check it if you expect more bytes. */
OAR_API oar_status oar_reader_read(oar_reader *reader, void *buffer, size_t buffer_len, size_t *got);

/* ---- Server ------------------------------------------------------------------------------------------------------ */

typedef struct oar_log_record {
    uint32_t struct_size;
    int32_t level;           /* -4 debug, 0 info, 4 warning, 8 error */
    const char *component;   /* "server", "raft", "tcp" ... */
    const char *text;        /* the message and its attributes, in one line */
} oar_log_record;

typedef struct oar_server_options {
    uint32_t struct_size;
    uint32_t flags;                     /* OAR_SERVER_ bits */
    const oar_state_machine *machine;   /* it is copied. NULL with OAR_SERVER_PULL */
    void *machine_user_data;
    uint32_t pull_flags;                /* with OAR_SERVER_PULL: OAR_PULL_ bits */
    uint32_t reserved;                  /* 0 */
    /* Optional. Receives log lines, on one thread of the library at a time. It never delays the server. The record is
     * valid until it returns. log_levels is a list like "raft=debug,tcp=off,info"; NULL means "info". log_destroy releases
     * log_user_data after the last line. */
    void (*log)(void *log_user_data, const oar_log_record *record);
    void *log_user_data;
    void (*log_destroy)(void *log_user_data);
    const char *log_levels;
    /* Since ABI 1.2. Identifies the version of the program, with any number. After a restart, results are compared only
     * with those of the same version (see OAR_MACHINE_RESULTS_VARY). 0: the library detects if the executable or a
     * shared library of the process was replaced. Set it if the state machine is in other files, such as scripts. */
    uint64_t program;
    /* Since ABI 1.2. The length of the longest result that a command can have, including in earlier versions of the
     * program. If it is small, `apply` gets hundreds of commands at once, not 16, from a client that sends them without
     * waiting for results. A longer result stops the replica. 0: not known. It has no effect on machines with their own
     * storage. */
    uint64_t result_bytes_max;
    /* Since ABI 1.2. Optional. The name and the version of the application, which backups contain. A server that was
     * restored from such a backup does not start if the name differs. If it has log entries to execute, the version
     * must match too. A server without a name is not checked. Both texts are copied. */
    const char *application;
    const char *application_version;
} oar_server_options;

#define OAR_SERVER_PULL 1u /* threads of the program execute the state machine: see oar_work_next */

/* Creates the store of an initial member of a new cluster, in its data directory. Call it once for each member. It
 * never changes an existing store: OAR_ERR_FORMATTED. Do not use it for a cluster that has run: a server that has
 * lost its disk needs oar_server_format_joining. */
OAR_API oar_status oar_server_format(oar_config *config, uint64_t server_id);

/* Creates the store of a server that joins an existing cluster: a new member, or a member that has lost its disk.
 * Start the server, then add it or replace its store with oar_change_membership. The server must run during that
 * change. */
OAR_API oar_status oar_server_format_joining(oar_config *config, uint64_t server_id);

/* Creates the store of a member from a backup file. The member becomes the first server of a new cluster, and the other
 * servers join it. The cluster id in the configuration must differ from that of the backup. OAR_ERR_FORMATTED: there is
 * already a store. OAR_ERR_DAMAGED: the file is damaged. After a failure the data directory is unchanged. */
OAR_API oar_status oar_server_restore(oar_config *config, uint64_t server_id, const char *path);

/* Since ABI 1.2. Every state of a backup from first_index to last_index can be restored. */
typedef struct oar_backup_info {
    uint32_t struct_size;
    uint32_t reserved;
    uint64_t server;      /* the server that made the backup */
    uint64_t first_index; /* the last entry in its snapshot; 0: it begins with an empty state machine */
    uint64_t last_index;  /* its last entry; after a restore, the last entry that was restored */
    int64_t taken;        /* nanoseconds since 1970 (UTC), by the clock of that server */
} oar_backup_info;

/* Since ABI 1.2. Selects an earlier state of a backup with history. Set at most one of the two limits. */
typedef struct oar_restore_options {
    uint32_t struct_size;
    uint32_t flags;       /* 0 */
    uint64_t until_index; /* leaves out the entries after this one */
    int64_t until_time;   /* leaves out those committed after this time, to within 10 s; nanoseconds since 1970 (UTC) */
} oar_restore_options;

/* Since ABI 1.2. Like oar_server_restore. options and info may be NULL. OAR_ERR_ARGUMENT: the backup does not contain
 * the selected state; the text says which states it contains. */
OAR_API oar_status oar_server_restore_with(oar_config *config, uint64_t server_id, const oar_restore_options *options,
                                           const char *path, oar_backup_info *info);

/* Prepares a server for a member of the configuration, which is checked and copied. It opens no files and no ports
 * yet. */
OAR_API oar_status oar_server_open(oar_config *config, uint64_t server_id, const oar_server_options *options,
                                   oar_server **server);

/* Opens the data directory and the ports, and starts the server. It does not wait until the state machine is
 * restored. With OAR_SERVER_PULL, threads may already wait in oar_work_next. After a failure you may call it again. */
OAR_API oar_status oar_server_start(oar_server *server);

/* Waits until the server knows a leader, and has executed everything that was committed at that moment.
 * OAR_ERR_REFUSED: the other servers refuse this one. OAR_ERR_FENCED: it has stopped after a failure. */
OAR_API oar_status oar_server_wait_ready(oar_server *server, int64_t timeout);

/* Waits until the server has stopped, and returns the reason: OAR_ERR_CLOSED after oar_server_close. */
OAR_API oar_status oar_server_wait_stopped(oar_server *server, int64_t timeout);

/* Stops the server, within the configuration's timing.close_timeout.
 *
 * If the server is leader, it first transfers leadership, which takes up to twice the maximum election timeout. If
 * all other servers are still executing their logs, it keeps serving until one is ready, for up to three quarters of
 * close_timeout. Then waiting calls end: with OAR_ERR_UNKNOWN if their command may have been or may still be executed,
 * otherwise with OAR_ERR_CLOSED.
 *
 * After OAR_OK, no callback runs, and only destroy and log_destroy are still called. With OAR_SERVER_PULL, it waits
 * for work that threads have fetched. If something hangs, the error names it, and you may call this again. If the
 * server is already closed, it does nothing. */
OAR_API oar_status oar_server_close(oar_server *server);

/* Closes the server if necessary, waits until calls on other threads have returned, calls destroy and log_destroy,
 * and releases the handle. If something hangs, the error names it, and the handle stays valid. NULL is allowed. */
OAR_API oar_status oar_server_free(oar_server *server);

/* Values of oar_group_info.role. */
#define OAR_ROLE_FOLLOWER 0u
#define OAR_ROLE_PRE_CANDIDATE 1u
#define OAR_ROLE_CANDIDATE 2u
#define OAR_ROLE_LEADER 3u

typedef struct oar_group_info {
    uint32_t struct_size;
    uint32_t role;           /* OAR_ROLE_ */
    uint64_t group;
    uint64_t term;
    uint64_t leader;         /* its id; 0: not known */
    uint64_t commit_index;
    uint64_t applied_index;
    uint64_t last_index;
    uint64_t snapshot_index; /* the last entry in the newest snapshot */
    uint64_t sessions;       /* open */
    uint64_t commands;       /* executed since the server started */
    uint32_t fenced;         /* 1: the replica has stopped after a failure */
    uint32_t voters;         /* in the current membership */
    uint32_t learners;
    uint32_t refused;        /* 1: the other servers refuse this one; oar_server_status_json says why */
    uint64_t membership_index; /* the entry of the current membership; committed if at most commit_index */
    uint64_t successor;      /* with OAR_GROUP_TRANSFERRING: the new leader; 0: not chosen yet */
    uint32_t flags;          /* OAR_GROUP_ bits */
    uint32_t priority;       /* of this server; leadership goes to a higher one */
} oar_group_info;

#define OAR_GROUP_CHANGING 1u      /* a membership change is in progress */
#define OAR_GROUP_REMOVED 2u       /* this server has been removed from the group */
#define OAR_GROUP_TRANSFERRING 4u  /* this server is leader, and transfers leadership */
#define OAR_GROUP_LEASE 8u         /* this server is leader, and answers OAR_LEASE without messages */
#define OAR_GROUP_STORAGE_HUNG 16u /* the disk has completed no save for an election timeout */
#define OAR_GROUP_APPLY_HUNG 32u   /* the state machine has executed no entry for an election timeout */

/* Returns the state of a group on this server, without waiting for disk or network. */
OAR_API oar_status oar_server_group_info(oar_server *server, uint64_t group, oar_group_info *info);

typedef struct oar_identity {
    uint32_t struct_size;
    uint32_t reserved;
    uint64_t server;             /* its id */
    unsigned char cluster[16];   /* the cluster's id */
    unsigned char store[16];     /* the store's id, created by formatting */
} oar_identity;

/* Returns the ids of a server that was started. Its store id is needed to add it to a group. */
OAR_API oar_status oar_server_identity(oar_server *server, oar_identity *identity);

/* Returns the complete state of the server as JSON: groups, queues and their limits, counters, network. */
OAR_API oar_status oar_server_status_json(oar_server *server, char **json);

/* Returns the metrics of the server in the text format of Prometheus (docs/monitoring.md). */
OAR_API oar_status oar_server_metrics(oar_server *server, char **text);

/* Takes a snapshot of this server's state, and returns when it is durable. OAR_ERR_PENDING: the timeout expired,
 * and the snapshot continues. OAR_ERR_SNAPSHOT: a callback failed; the server continues without this snapshot.
 * OAR_ERR_UNSUPPORTED: the state machine has no snapshots. */
OAR_API oar_status oar_server_snapshot(oar_server *server, uint64_t group, int64_t timeout);

/* ---- Proposals and queries --------------------------------------------------------------------------------------- */

typedef struct oar_propose_options {
    uint32_t struct_size;
    uint32_t flags;     /* 0 */
    uint64_t group;
    uint64_t session;   /* 0: no session */
    uint64_t sequence;  /* in a session: a new number for each command, from 1; a retry uses the same */
    uint64_t floor;     /* in a session: the lowest sequence whose result you still need */
    int64_t timeout;    /* only for _async, _queued and _start; 0: OAR_FOREVER */
} oar_propose_options;

typedef struct oar_query_options {
    uint32_t struct_size;
    uint32_t flags;        /* 0 */
    uint64_t group;
    uint32_t consistency;  /* OAR_LINEARIZABLE, OAR_STALE, OAR_LEASE or OAR_BOUNDED */
    uint32_t reserved;     /* 0 */
    int64_t timeout;       /* as in oar_propose_options */
    int64_t max_age;       /* OAR_BOUNDED: nanoseconds; 0: any */
    uint64_t min_index;    /* OAR_BOUNDED: an entry's index; 0: any */
} oar_query_options;

/* How recent a query's answer must be. You may ask any server: a non-leader asks the leader for the read
 * index, and executes the log up to that index first. OAR_ERR_BEHIND: the server did not catch up in time. */
#define OAR_LINEARIZABLE 0u /* includes every write that was acknowledged before the query began */
#define OAR_STALE 1u        /* what this server has, however old; needs no other server */
#define OAR_LEASE 2u        /* like OAR_LINEARIZABLE without a round of messages, if the clocks of the servers differ by
                             * at most timing.clock_drift_ppm; if that is 0, the same as OAR_LINEARIZABLE */
#define OAR_BOUNDED 3u      /* includes every write that was acknowledged longer than max_age ago, or the log up to
                             * min_index, or both; set at least one of them */

/* Executes a command, and returns its result. It tries once, on this server: OAR_ERR_NOT_LEADER if it is not leader.
 * An oar_client finds the leader and retries. After the timeout: OAR_ERR_UNKNOWN with cause OAR_ERR_TIMEOUT. With a
 * timeout of 0 nothing is proposed: OAR_ERR_NOT_SENT. options may be NULL. */
OAR_API oar_status oar_propose(oar_server *server, const oar_propose_options *options, const void *command,
                               size_t command_len, int64_t timeout, void **result, size_t *result_len);

/* Reads from the state machine. OAR_ERR_TIMEOUT after the timeout. options may be NULL. */
OAR_API oar_status oar_query(oar_server *server, const oar_query_options *options, const void *query, size_t query_len,
                             int64_t timeout, void **answer, size_t *answer_len);

/* Waits until this server has executed everything that was acknowledged before the call. */
OAR_API oar_status oar_barrier(oar_server *server, uint64_t group, int64_t timeout);

/* Waits until this server has executed everything that a query with these options must include, for example up to
 * min_index. options may be NULL. Its timeout member is not used. */
OAR_API oar_status oar_barrier_at(oar_server *server, const oar_query_options *options, int64_t timeout);

/* Sessions. In a session, a command that you propose again with the same sequence is executed only once. A session
 * expires when it is idle for limits.session_expiry of cluster time; oar_session_keep prevents that. Closing a
 * session that has ended does nothing. After the timeout: OAR_ERR_UNKNOWN. */
OAR_API oar_status oar_session_open(oar_server *server, uint64_t group, int64_t timeout, uint64_t *session);
OAR_API oar_status oar_session_keep(oar_server *server, uint64_t group, uint64_t session, int64_t timeout);
OAR_API oar_status oar_session_close(oar_server *server, uint64_t group, uint64_t session, int64_t timeout);

/* The result of a call. It is valid until the callback returns. From a queue, it is valid until the next
 * oar_queue_next or oar_queue_free of that queue. */
typedef struct oar_completion {
    uint32_t struct_size;
    oar_status status;
    oar_status cause;       /* as in oar_error_detail */
    uint32_t reserved;
    uint64_t tag;           /* as passed to _queued */
    const void *result;
    size_t result_len;
    const char *text;       /* the text of a failure, otherwise empty */
    uint64_t leader;        /* as in oar_error_detail */
    const char *leader_address;
    int32_t system_error;
    uint32_t class_bits;
    uint64_t index;         /* the log entry of the command, or the last entry that the queried state includes, also with
                             * OAR_ERR_RESULT_TOO_LARGE and OAR_ERR_QUERY. 0: not known. Pass it as min_index to a later
                             * query, which then sees at least the same state */
} oar_completion;

/* Called exactly once for each call that returned OAR_OK, on a thread of the library, possibly before that call
 * returns. It must be quick and must not wait, because the whole group waits for it. */
typedef void (*oar_completion_callback)(void *user_data, const oar_completion *completion);

/* Asynchronous forms with a callback. After OAR_OK, the callback is called exactly once. After an error, it is never
 * called. */
OAR_API oar_status oar_propose_async(oar_server *server, const oar_propose_options *options, const void *command,
                                     size_t command_len, oar_completion_callback callback, void *user_data);
OAR_API oar_status oar_query_async(oar_server *server, const oar_query_options *options, const void *query,
                                   size_t query_len, oar_completion_callback callback, void *user_data);

/* Asynchronous forms. The result arrives in a queue, with the same tag. Use this if the program has its
 * own event loop or runtime. OAR_ERR_CLOSED: the queue is closed, and nothing was proposed. */
OAR_API oar_status oar_propose_queued(oar_server *server, const oar_propose_options *options, const void *command,
                                      size_t command_len, oar_queue *queue, uint64_t tag);
OAR_API oar_status oar_query_queued(oar_server *server, const oar_query_options *options, const void *query,
                                    size_t query_len, oar_queue *queue, uint64_t tag);

/* Asynchronous forms with a call handle. Wait for the result with oar_call_wait. */
OAR_API oar_status oar_propose_start(oar_server *server, const oar_propose_options *options, const void *command,
                                     size_t command_len, oar_call **call);
OAR_API oar_status oar_query_start(oar_server *server, const oar_query_options *options, const void *query,
                                   size_t query_len, oar_call **call);

/* Waits for the result of a call, and returns its status. OAR_ERR_PENDING: there is none yet, because the timeout
 * expired (cause OAR_ERR_TIMEOUT), or a signal handler without SA_RESTART ran on this thread (cause
 * OAR_ERR_INTERRUPTED); wait again. The result is returned once. After that: OAR_ERR_ORDER. */
OAR_API oar_status oar_call_wait(oar_call *call, int64_t timeout, void **result, size_t *result_len);

/* Ends a call with OAR_ERR_UNKNOWN or OAR_ERR_NOT_SENT and cause OAR_ERR_CANCELLED, unless it already has a result. */
OAR_API oar_status oar_call_cancel(oar_call *call);

/* Releases the handle. A call that has no result yet is cancelled, also for threads that wait for it. NULL is
 * allowed. */
OAR_API oar_status oar_call_free(oar_call *call);

/* ---- Completion queues ------------------------------------------------------------------------------------------- */

OAR_API oar_status oar_queue_new(oar_queue **queue);

/* Waits for at least one completion, and returns up to `most`. completion_size is sizeof(oar_completion). Only one
 * thread at a time may call it for a queue. OAR_ERR_CLOSED: oar_queue_close was called, and the queue is empty. */
OAR_API oar_status oar_queue_next(oar_queue *queue, int64_t timeout, oar_completion *completions, size_t completion_size,
                                  size_t most, size_t *count);

/* Since ABI 1.2. Returns a file descriptor for poll, epoll and event loops: it is readable while oar_queue_next would return
 * at once. It belongs to the queue: do not read, write or close it, and stop watching it before oar_queue_free. */
OAR_API oar_status oar_queue_fd(oar_queue *queue, int *fd);

/* Makes oar_queue_next return OAR_ERR_CLOSED when all calls of the queue have completed and were taken. */
OAR_API oar_status oar_queue_close(oar_queue *queue);

/* Releases the queue. No thread may still read completions of it. Later completions are dropped. NULL is allowed. */
OAR_API oar_status oar_queue_free(oar_queue *queue);

/* ---- Work (pull) ------------------------------------------------------------------------------------------------- */

/* With OAR_SERVER_PULL, threads of the program execute the state machine: they fetch a piece of work, do it, and
 * report it with oar_work_done. Work arrives in the same order as callbacks would: one piece of work at a time, but
 * snapshots are written and released at the same time as other work. Use a second thread for writing and releasing
 * snapshots, or commands wait while a snapshot is written.
 *
 * All threads together must fetch every kind that the flags below enable. Otherwise the server waits forever. */
#define OAR_WORK_APPLY 1u             /* entries, entry_count: execute; done with the results, see oar_work_done */
#define OAR_WORK_QUERY 2u             /* data: the query; done with the answer */
#define OAR_WORK_SNAPSHOT_PREPARE 4u  /* capture; the capture is named by this work's id from then on */
#define OAR_WORK_SNAPSHOT_WRITE 8u    /* snapshot, writer: write that capture */
#define OAR_WORK_SNAPSHOT_RELEASE 16u /* snapshot: forget that capture */
#define OAR_WORK_RESTORE 32u          /* reader: replace the state */
#define OAR_WORK_STATE_HASH 64u       /* done with 8 bytes: a number in the machine's byte order */
#define OAR_WORK_NEXT_DUE 128u        /* done with the time of the next timer in 8 bytes, or with no bytes */
#define OAR_WORK_EXPIRE 256u          /* index, time: execute what is due at that time */
#define OAR_WORK_LOAD 512u            /* done with the stored index and records, see oar_work_done */
#define OAR_WORK_COMMIT 1024u         /* index, flags (OAR_COMMIT_ALL), records, record_count: store them with the state */
#define OAR_WORK_ALL 2047u
#define OAR_WORK_CLOSED 0x80000000u   /* there is no more work; do not report it */

#define OAR_PULL_CONCURRENT_QUERIES 1u /* several threads may fetch queries, at the same time as other work */
#define OAR_PULL_NO_SNAPSHOTS 2u       /* the machine has no snapshots */
#define OAR_PULL_STATE_HASH 4u         /* the machine has a state hash */
#define OAR_PULL_SCHEDULED 8u          /* the machine has timers: NEXT_DUE, EXPIRE */
#define OAR_PULL_DURABLE 16u           /* the machine has its own storage: LOAD, COMMIT */
#define OAR_PULL_RESULTS_REPEAT 32u    /* the opposite of OAR_MACHINE_RESULTS_VARY: another result stops the replica */

/* A piece of work. Comments name the kinds that use each field. */
typedef struct oar_work {
    uint32_t struct_size;
    uint32_t kind;             /* one OAR_WORK_ bit */
    uint64_t id;               /* names the work in oar_work_done */
    uint64_t group;
    const oar_entry *entries;  /* APPLY: the entries, followed in memory by their commands, in order and without gaps */
    size_t entry_count;
    const void *data;          /* QUERY: the query. APPLY: the piece of memory, which begins with the entries */
    size_t data_len;
    uint64_t snapshot;         /* SNAPSHOT_WRITE, SNAPSHOT_RELEASE */
    oar_writer *writer;        /* SNAPSHOT_WRITE: until it is done */
    oar_reader *reader;        /* RESTORE: until it is done */
    uint64_t index;            /* EXPIRE: the clock entry's. COMMIT: what LOAD is to return */
    int64_t time;              /* EXPIRE: cluster time */
    const oar_record *records; /* COMMIT. This member and the next ones are from ABI 1.2 */
    size_t record_count;
    uint32_t flags;            /* COMMIT */
    uint32_t reserved;
} oar_work;

/* Waits for the next piece of work of one of the `kinds`. It is valid until you report it with oar_work_done. Until
 * then, the rules for callbacks apply to this thread. Threads may call it before oar_server_start. OAR_ERR_TIMEOUT:
 * there is none. After oar_server_close, it returns the remaining OAR_WORK_SNAPSHOT_RELEASE, and then
 * OAR_WORK_CLOSED. */
OAR_API oar_status oar_work_next(oar_server *server, uint32_t kinds, int64_t timeout, oar_work *work);

/* Reports a piece of work, once, on the thread that fetched it. With OAR_OK, data is what the kind requires:
 * - OAR_WORK_APPLY: the lengths of all results as 32-bit numbers, followed by all results.
 * - OAR_WORK_LOAD: the stored index as a 64-bit number. Then, for each record, the lengths of its key and its value as
 *   32-bit numbers, the key and the value.
 * Numbers are in the machine's byte order. With another status, data is the text of the failure. The effect is the same
 * as if the corresponding callback had failed.
 *
 * OAR_ERR_ARGUMENT: data is invalid, and you must report the work again. OAR_ERR_ORDER: this thread has not fetched
 * such work. */
OAR_API oar_status oar_work_done(oar_server *server, uint64_t id, oar_status status, const void *data, size_t data_len);

/* Ends all work of the server as if it were closed. Use it when the program exits, and its threads do not run any
 * more. */
OAR_API oar_status oar_work_abandon(oar_server *server);

/* ---- Members and leadership -------------------------------------------------------------------------------------- */

/* A change of one member. Several changes in one oar_order are made together, or none of them. A new voter receives
 * the log first, and votes when it has caught up. The change continues if the leader fails. */
typedef struct oar_change {
    uint32_t struct_size;      /* the same in all changes of an array */
    uint32_t kind;             /* OAR_CHANGE_ */
    uint64_t id;               /* of the server */
    unsigned char store[16];   /* ADD_VOTER, ADD_LEARNER, REPLACE: the store's id (oar_server_identity) */
    const char *address;       /* ADD_VOTER, ADD_LEARNER, ADDRESS: its address for other servers; REPLACE: the same,
                                * or NULL if it does not change */
} oar_change;

#define OAR_CHANGE_ADD_VOTER 1u   /* add a server as a voter, or make a learner a voter */
#define OAR_CHANGE_ADD_LEARNER 2u /* add a server that receives the log and does not vote */
#define OAR_CHANGE_PROMOTE 3u     /* make a learner a voter */
#define OAR_CHANGE_DEMOTE 4u      /* make a voter a learner */
#define OAR_CHANGE_REMOVE 5u
#define OAR_CHANGE_REPLACE 6u     /* replace the store of a server that has lost its disk */
#define OAR_CHANGE_ADDRESS 7u     /* record a new address of a member */

/* A request to change or show members, or to change the leader. Comments name the kinds that use each field. Functions
 * that wait set the kind themselves. */
typedef struct oar_order {
    uint32_t struct_size;
    uint32_t kind;              /* OAR_ORDER_; 0 with a function that has a kind */
    uint64_t group;
    const oar_change *changes;  /* CHANGE, PLAN; NULL with OAR_ORDER_CANCEL. Read before the function returns */
    size_t change_count;        /* at most 256 */
    uint64_t from;              /* CHANGE, PLAN: fail with OAR_ERR_CHANGE_MOVED unless this is the index of the current
                                 * membership; OAR_FROM_BIRTH: the initial one; 0: any */
    uint64_t to;                /* TRANSFER: the id of the new leader; 0: the best other voter */
    uint32_t flags;             /* CHANGE, PLAN: OAR_ORDER_FORCED, or OAR_ORDER_CANCEL */
    uint32_t reserved;          /* 0 */
    int64_t timeout;            /* as in oar_propose_options */
} oar_order;

#define OAR_ORDER_CHANGE 1u    /* the answer is a membership */
#define OAR_ORDER_PLAN 2u      /* the answer is a plan */
#define OAR_ORDER_MEMBERS 3u   /* the answer is a membership */
#define OAR_ORDER_TRANSFER 4u  /* the answer is empty */
#define OAR_ORDER_STEP_DOWN 5u /* the answer is empty */

/* For oar_order.from: the initial membership of the group. Its index is 0, but 0 in `from` means any membership. */
#define OAR_FROM_BIRTH 1u

#define OAR_ORDER_FORCED 1u /* make the change even if the group could lose its majority */
#define OAR_ORDER_CANCEL 2u /* cancel the current change while new servers catch up; without changes */

/* Changes the members, and waits until the new membership is committed. Read *result with oar_membership_read. Only
 * the leader accepts it: OAR_ERR_NOT_LEADER. You may repeat the call with the same changes.
 *
 *   OAR_ERR_UNKNOWN               the change may have begun; if so, it continues; repeat the call
 *   OAR_ERR_CHANGE_GIVEN_UP       a new server did not catch up; the group has its old members
 *   OAR_ERR_CHANGE_IMPOSSIBLE, _OPEN, _MOVED, _UNSAFE, OAR_ERR_BUSY
 *                                 nothing was changed; after OAR_ERR_BUSY, try again soon */
OAR_API oar_status oar_change_membership(oar_server *server, const oar_order *order, int64_t timeout, void **result,
                                         size_t *result_len);

/* Returns what oar_change_membership would do with this request now, without changing anything. Read *result with
 * oar_plan_read. If the leader would refuse the change, the plan says why. */
OAR_API oar_status oar_plan_membership(oar_server *server, const oar_order *order, int64_t timeout, void **result,
                                       size_t *result_len);

/* Returns the committed membership as of some moment after the call began. Read *result with oar_membership_read. */
OAR_API oar_status oar_members(oar_server *server, uint64_t group, int64_t timeout, void **result, size_t *result_len);

/* Transfers leadership from this server to the voter `to`, or to the best other voter if `to` is 0, and waits until
 * this server has stepped down. If `to` is already leader, it does nothing. Proposals wait meanwhile, and are not
 * lost. After OAR_ERR_TRANSFER_FAILED, _TARGET and _OPEN, this server is still leader. */
OAR_API oar_status oar_transfer_leadership(oar_server *server, uint64_t group, uint64_t to, int64_t timeout);

/* Makes this server step down as leader, even if no other server can take over. */
OAR_API oar_status oar_step_down(oar_server *server, uint64_t group, int64_t timeout);

/* Asynchronous forms of these requests. They work like those for proposals. Cancelling the call does not undo a change
 * that has begun. */
OAR_API oar_status oar_order_async(oar_server *server, const oar_order *order, oar_completion_callback callback, void *user_data);
OAR_API oar_status oar_order_queued(oar_server *server, const oar_order *order, oar_queue *queue, uint64_t tag);
OAR_API oar_status oar_order_start(oar_server *server, const oar_order *order, oar_call **call);

/* Memberships and plans are returned as bytes. Read them with the functions below, which never wait and are allowed in
 * callbacks. OAR_ERR_MALFORMED: the bytes are invalid. OAR_ERR_NOT_FOUND: there is no member with this number. Strings
 * point into the bytes, and are valid as long as the bytes are. */
typedef struct oar_membership {
    uint32_t struct_size;
    uint32_t flags;     /* OAR_MEMBERSHIP_ bits */
    uint64_t index;     /* its log entry, for oar_order.from; 0 for the initial membership, and in the stages of a plan */
    uint32_t members;   /* how many there are for oar_member_read */
    uint32_t voters;    /* of them */
    uint32_t learners;
    uint32_t reserved;
} oar_membership;

#define OAR_MEMBERSHIP_CHANGING 1u /* a change is in progress */
#define OAR_MEMBERSHIP_JOINT 2u    /* a majority of the voters and a majority of the outgoing voters must agree */

typedef struct oar_member {
    uint32_t struct_size;
    uint32_t roles;            /* OAR_MEMBER_ bits */
    uint64_t id;
    unsigned char store[16];
    const char *address;       /* valid as long as the bytes */
} oar_member;

#define OAR_MEMBER_VOTER 1u
#define OAR_MEMBER_OUTGOING 2u        /* votes until the current change has ended */
#define OAR_MEMBER_LEARNER 4u
#define OAR_MEMBER_WANTED_VOTER 8u    /* votes when the current change has ended */
#define OAR_MEMBER_WANTED_LEARNER 16u /* is a learner when it has ended */

OAR_API oar_status oar_membership_read(const void *result, size_t result_len, oar_membership *membership);
OAR_API oar_status oar_member_read(const void *result, size_t result_len, uint32_t number, oar_member *member);

typedef struct oar_plan {
    uint32_t struct_size;
    oar_status refused;        /* why the leader would refuse the change now; OAR_OK: it would not */
    const char *refused_text;  /* empty with OAR_OK */
    uint32_t committed;        /* 1: the current membership is committed */
    uint32_t stages;           /* the number of steps of the change; 0: it is already made */
    uint32_t members;          /* how many there are for oar_plan_member_read, in any of the memberships */
    int32_t before;            /* how many more reachable voters may fail now without a loss of the majority; */
    int32_t during;            /* during the change, in its most critical step; */
    int32_t after;             /* and after it. Negative: how many are missing for a majority */
} oar_plan;

typedef struct oar_plan_member {
    uint32_t struct_size;
    uint32_t flags;            /* OAR_PLAN_ bits */
    uint64_t id;
    unsigned char store[16];
    const char *address;
    int64_t silent;            /* nanoseconds since its last answer; negative: none yet */
    uint64_t behind;           /* entries that it does not have yet; 0 if that is not known */
} oar_plan_member;

#define OAR_PLAN_VOTES 1u
#define OAR_PLAN_LEARNS 2u
#define OAR_PLAN_WILL_VOTE 4u
#define OAR_PLAN_WILL_LEARN 8u
#define OAR_PLAN_HEARD 16u /* has answered within the last election timeout */

OAR_API oar_status oar_plan_read(const void *result, size_t result_len, oar_plan *plan);
OAR_API oar_status oar_plan_member_read(const void *result, size_t result_len, uint32_t number, oar_plan_member *member);

/* Returns one membership of a plan, for oar_membership_read. Number 0 is the current one, and 1 to `stages` are the
 * steps of the change. *stage points into the bytes of the plan. */
OAR_API oar_status oar_plan_stage(const void *result, size_t result_len, uint32_t number, const void **stage, size_t *stage_len);

/* ---- Client ------------------------------------------------------------------------------------------------------ */

typedef struct oar_client_options {
    uint32_t struct_size;
    uint32_t flags;                  /* OAR_CLIENT_ bits */
    const char *servers;             /* addresses, separated by commas; NULL: those in the configuration */
    uint64_t group;
    uint32_t outstanding_max;        /* unanswered calls; further ones wait. 1024, in a session 256 */
    uint32_t reserved;               /* 0 */
    uint64_t outstanding_bytes_max;  /* bytes of unanswered proposals: 12 MiB */
    uint64_t response_bytes_max;     /* the longest answer: 4 MiB */
    int64_t dial_timeout;            /* time limit for connecting, with the first answer: 3 s */
    int64_t silence_max;             /* how long a server may leave calls unanswered: 3 s */
    int64_t backoff_min;             /* the first pause after all servers have failed: 10 ms */
    int64_t backoff_max;             /* the longest pause: 250 ms */
    int64_t close_timeout;           /* time limit of oar_client_close: 1 s */
    /* Since ABI 1.2. The maximum memory for unfinished _async, _queued and _start calls; default 256 MiB. Above the
     * limit, these functions return OAR_ERR_BUSY. Functions that wait for the result wait longer. */
    uint64_t waiting_bytes_max;
} oar_client_options;

#define OAR_CLIENT_SESSIONLESS 1u /* no session: a lost connection leaves proposals unknown */
#define OAR_CLIENT_READ_ANY 2u    /* send queries to any server, not to the leader */

/* Opens a client of the cluster in config, or of the addresses in options. One of the two may be NULL. The client
 * connects with the first call.
 *
 * With TLS, a client needs its own certificate: set "tls.certificate" and "tls.key" with oar_config_set, or load a
 * file that names them. Renewed files are used from the next connection on. */
OAR_API oar_status oar_client_open(oar_config *config, const oar_client_options *options, oar_client **client);

/* Like the functions for a server, but these find the leader, and retry until the timeout. Then the status is
 * OAR_ERR_UNKNOWN or OAR_ERR_NOT_SENT, with cause OAR_ERR_TIMEOUT. Proposals are part of the client's own session,
 * and are executed at most once. options may be NULL. A client uses only the options timeout, consistency, max_age and
 * min_index. */
OAR_API oar_status oar_client_propose(oar_client *client, const oar_propose_options *options, const void *command,
                                      size_t command_len, int64_t timeout, void **result, size_t *result_len);
OAR_API oar_status oar_client_query(oar_client *client, const oar_query_options *options, const void *query,
                                    size_t query_len, int64_t timeout, void **answer, size_t *answer_len);
OAR_API oar_status oar_client_barrier(oar_client *client, int64_t timeout);
OAR_API oar_status oar_client_propose_async(oar_client *client, const oar_propose_options *options, const void *command,
                                            size_t command_len, oar_completion_callback callback, void *user_data);
OAR_API oar_status oar_client_query_async(oar_client *client, const oar_query_options *options, const void *query,
                                          size_t query_len, oar_completion_callback callback, void *user_data);
OAR_API oar_status oar_client_propose_queued(oar_client *client, const oar_propose_options *options, const void *command,
                                             size_t command_len, oar_queue *queue, uint64_t tag);
OAR_API oar_status oar_client_query_queued(oar_client *client, const oar_query_options *options, const void *query,
                                           size_t query_len, oar_queue *queue, uint64_t tag);

/* Since ABI 1.2. Submits `count` commands or queries at once, which costs far less than separate calls. They are
 * contiguous in memory, with their lengths in `lengths`, and have the tags `tag`, `tag` + 1 and so on. After OAR_OK,
 * each has exactly one completion, even if the client refuses it (OAR_ERR_BUSY). After an error, none was begun. */
OAR_API oar_status oar_client_propose_batch(oar_client *client, const oar_propose_options *options, const void *commands,
                                            const size_t *lengths, size_t count, oar_queue *queue, uint64_t tag);
OAR_API oar_status oar_client_query_batch(oar_client *client, const oar_query_options *options, const void *queries,
                                          const size_t *lengths, size_t count, oar_queue *queue, uint64_t tag);

OAR_API oar_status oar_client_propose_start(oar_client *client, const oar_propose_options *options, const void *command,
                                            size_t command_len, oar_call **call);
OAR_API oar_status oar_client_query_start(oar_client *client, const oar_query_options *options, const void *query,
                                          size_t query_len, oar_call **call);

/* Returns the highest log index reflected in any answer to this client, or 0. Later queries of this client with
 * OAR_BOUNDED include at least as much, on any server. Pass it as min_index to a query of another client for the
 * same effect. */
OAR_API oar_status oar_client_seen(oar_client *client, uint64_t *index);

/* Like the functions for a server, but these find the leader, and retry if that is safe. A step-down and a transfer
 * without a named server are not repeated. If an earlier attempt may have changed something, the status is
 * OAR_ERR_UNKNOWN, and the cause is that of the last attempt. The group in an order must be 0. */
OAR_API oar_status oar_client_change_membership(oar_client *client, const oar_order *order, int64_t timeout, void **result,
                                                size_t *result_len);
OAR_API oar_status oar_client_plan_membership(oar_client *client, const oar_order *order, int64_t timeout, void **result,
                                              size_t *result_len);
OAR_API oar_status oar_client_members(oar_client *client, int64_t timeout, void **result, size_t *result_len);
OAR_API oar_status oar_client_transfer_leadership(oar_client *client, uint64_t to, int64_t timeout);
OAR_API oar_status oar_client_step_down(oar_client *client, int64_t timeout);
OAR_API oar_status oar_client_order_async(oar_client *client, const oar_order *order, oar_completion_callback callback,
                                          void *user_data);
OAR_API oar_status oar_client_order_queued(oar_client *client, const oar_order *order, oar_queue *queue, uint64_t tag);
OAR_API oar_status oar_client_order_start(oar_client *client, const oar_order *order, oar_call **call);

/* Returns the state of the server that the client is connected to, and the members of the group, as JSON. */
OAR_API oar_status oar_client_status_json(oar_client *client, int64_t timeout, char **json);
OAR_API oar_status oar_client_members_json(oar_client *client, int64_t timeout, char **json);

/* Writes a backup of the cluster to a file, with every write that was acknowledged before the call. The file
 * appears when it is complete and durable. It replaces an existing file. The cluster continues to serve. */
OAR_API oar_status oar_client_backup(oar_client *client, const char *path, int64_t timeout);

typedef struct oar_backup_options {
    uint32_t struct_size;
    uint32_t flags;  /* OAR_BACKUP_ bits */
    uint64_t server; /* the source server; 0: the most up-to-date follower, or the leader if there is none */
} oar_backup_options;

/* Takes the server's older snapshot and the log after it, so that every state in between can be restored. */
#define OAR_BACKUP_HISTORY 1u

/* Since ABI 1.2. Like oar_client_backup. options and info may be NULL. */
OAR_API oar_status oar_client_backup_with(oar_client *client, const oar_backup_options *options, const char *path,
                                          int64_t timeout, oar_backup_info *info);

/* Closes the client. Calls end with OAR_ERR_UNKNOWN if they were sent, otherwise with OAR_ERR_CLOSED. If the client
 * is already closed, it does nothing. */
OAR_API oar_status oar_client_close(oar_client *client);

/* Closes the client if necessary, and releases the handle. NULL is allowed. */
OAR_API oar_status oar_client_free(oar_client *client);

/* ---- Events ------------------------------------------------------------------------------------------------------ */

/* X(name, number, text). The comments of oar_event say which members each event uses. */
#define OAR_EVENT_LIST(X)                                                                                              \
    X(OAR_EVENT_LOG, 1, "log")                                                                                         \
    X(OAR_EVENT_ROLE, 2, "role")                                                                                       \
    X(OAR_EVENT_LEADER, 3, "leader")                                                                                   \
    X(OAR_EVENT_MEMBERSHIP, 4, "membership")                                                                           \
    X(OAR_EVENT_SNAPSHOT, 5, "snapshot")                                                                               \
    X(OAR_EVENT_SNAPSHOT_FETCH, 6, "snapshot fetch")                                                                   \
    X(OAR_EVENT_INSTALLED, 7, "installed")                                                                             \
    X(OAR_EVENT_COMPACTED, 8, "compacted")                                                                             \
    X(OAR_EVENT_DROPPED_MESSAGE, 9, "dropped message")                                                                 \
    X(OAR_EVENT_TROUBLE, 10, "trouble")                                                                                \
    X(OAR_EVENT_FENCED, 11, "fenced")                                                                                  \
    X(OAR_EVENT_DROPPED_EVENTS, 12, "dropped events")                                                                  \
    X(OAR_EVENT_SLOW_APPLY, 13, "slow apply")                                                                          \
    X(OAR_EVENT_CHANGE_ENDED, 14, "membership change ended")                                                           \
    X(OAR_EVENT_CHANGE_GIVEN_UP, 15, "membership change given up")                                                     \
    X(OAR_EVENT_TRANSFER_ENDED, 16, "leadership transfer ended")                                                       \
    X(OAR_EVENT_REMOVED, 17, "removed")                                                                                \
    X(OAR_EVENT_SET_BACK, 18, "set back to a backup")

enum oar_event_number {
#define OAR_EVENT_MEMBER_(name, number, text) name = number,
    OAR_EVENT_LIST(OAR_EVENT_MEMBER_)
#undef OAR_EVENT_MEMBER_
    OAR_EVENT_MAX_ = 9999
};

typedef struct oar_event {
    uint32_t struct_size;
    uint32_t kind;       /* OAR_EVENT_; ignore unknown numbers, which newer versions may add */
    uint64_t group;
    uint64_t term;       /* ROLE, LEADER */
    uint64_t index;      /* MEMBERSHIP, SNAPSHOT, SNAPSHOT_FETCH, COMPACTED, SLOW_APPLY, CHANGE_..., REMOVED: an entry */
    uint64_t server;     /* ROLE, LEADER: the leader, or 0; SNAPSHOT_FETCH, DROPPED_MESSAGE: the other server;
                          * CHANGE_GIVEN_UP: the new server that failed, or 0; TRANSFER_ENDED: the chosen leader;
                          * REMOVED: this server */
    uint32_t role;       /* ROLE: OAR_ROLE_ */
    uint32_t reserved;
    uint64_t dropped;    /* DROPPED_EVENTS: how many */
    int64_t elapsed;        /* SLOW_APPLY: the duration; with a text: the duration so far */
    const char *text;       /* what failed or what to do, or the line of LOG; may be empty. Valid until the next
                             * oar_events_next of this handle */
    const char *component;  /* LOG: as in oar_log_record */
    int32_t level;          /* LOG: as in oar_log_record */
    uint32_t reserved2;
} oar_event;

typedef struct oar_events_options {
    uint32_t struct_size;
    uint32_t flags;          /* 0 */
    uint32_t room;           /* how many events can wait: 1024, at least 2 */
    uint32_t reserved;       /* 0 */
    const char *log_levels;  /* log lines to send as OAR_EVENT_LOG, as in oar_server_options; NULL: none */
} oar_events_options;

/* Subscribes to the events of a server, beginning with its start. If too many are waiting, events are dropped, and
 * OAR_EVENT_DROPPED_EVENTS follows with their number. options may be NULL. */
OAR_API oar_status oar_events_open(oar_server *server, const oar_events_options *options, oar_events **events);

/* Waits for the next event. Only one thread at a time may call it for a subscription. OAR_ERR_CLOSED: the server is
 * closed, and all events were taken. */
OAR_API oar_status oar_events_next(oar_events *events, int64_t timeout, oar_event *event);

/* Ends the subscription. NULL is allowed. */
OAR_API oar_status oar_events_free(oar_events *events);

/* ---- Several groups ---------------------------------------------------------------------------------------------- */

/* Since ABI 1.2. Each group has its own state machine, log entries, members and leader. The groups of a server share
 * its store, its syncs, its connections and the settings of its configuration. Callbacks of different groups may run
 * at the same time. If a state machine fails, only its group stops: oar_server_wait_stopped waits for all of them. */
typedef struct oar_group_options {
    uint32_t struct_size;
    uint32_t flags;                    /* OAR_OPEN_ bits */
    const oar_state_machine *machine;  /* it is copied. NULL if the server has OAR_SERVER_PULL: see oar_work.group */
    void *machine_user_data;
    uint32_t pull_flags;               /* with OAR_SERVER_PULL: OAR_PULL_ bits */
    uint32_t reserved;                 /* 0 */
    /* The ids of the initial voters, which must be members of the configuration. The group begins when all of them have
     * opened it with the same list. After that, the list is only checked, and may be empty. A server that is not listed
     * waits until oar_change_membership adds it to this group. */
    const uint64_t *members;
    size_t member_count;
    uint64_t result_bytes_max;         /* as in oar_server_options */
} oar_group_options;

/* A store from oar_server_format_joining or oar_server_restore might be the replacement for a lost disk, so it waits to
 * be added even if its server is listed. This flag lets it be an initial voter. Never set it for a group that is older
 * than the store: that can create a second, empty group with the same number. */
#define OAR_OPEN_NEW_GROUP 1u

/* Opens a group with a number above OAR_GROUP_DEFAULT. Call it after each oar_server_start. The group runs until the
 * server is closed. After a failure, destroy is not called. OAR_ERR_ORDER: the group is already open. OAR_ERR_CONFIG:
 * the members are invalid, or log.repair is set. OAR_ERR_UNSUPPORTED: the server belongs to an oar_cluster. */
OAR_API oar_status oar_server_open_group(oar_server *server, uint64_t group, const oar_group_options *options);

/* Like oar_server_wait_ready, which waits only for OAR_GROUP_DEFAULT. */
OAR_API oar_status oar_server_wait_group_ready(oar_server *server, uint64_t group, int64_t timeout);

/* ---- The log in your database ------------------------------------------------------------------------------------ */

/* The keys from `from` up to, and not including, `to`. Keys are ordered as by memcmp, and a key comes before longer
 * ones that begin with it. This struct never changes, because callbacks receive arrays of it. */
typedef struct oar_key_range {
    const void *from;
    size_t from_len;
    const void *to;
    size_t to_len;
} oar_key_range;

/* Since ABI 1.2. A database with ordered keys, such as SQLite, RocksDB or LMDB, in which the library keeps the log.
 * Keys have 1 to 64 bytes. Values are not empty, and may be as large as sizes.block_bytes_max. The library adds
 * checksums, and notices lost writes. Snapshots stay in the data directory.
 *
 * The callbacks of one open database are called one at a time, on a library thread (not always the same one). They may
 * block. Their arguments are valid until they return. To fail, return oar_fail("what and why"). If the stored data is
 * damaged, call oar_fail and return OAR_ERR_DAMAGED: log.repair then replaces the store. */
typedef struct oar_database {
    uint32_t struct_size;
    uint32_t flags; /* 0 */

    /* Required. Opens the database of one store, and sets *db for the other callbacks. With OAR_DATABASE_CREATE it must
     * be empty. Keep its files in `directory`, which exists for this purpose. Or use a table of a larger database,
     * named after `name`: the id of the store as 32 hexadecimal digits. */
    oar_status (*open)(void *user_data, const char *directory, const char *name, uint32_t flags, void **db);

    /* Required. Deletes the keys in the ranges and then stores the records, in one transaction. A record replaces one
     * with the same key. Return OAR_OK only when this and all earlier transactions survive a power failure. After a
     * failure all groups of the server stop with cause OAR_ERR_STORAGE, and only close is called. */
    oar_status (*write)(void *db, const oar_key_range *deleted, size_t deleted_count, const oar_record *records,
                        size_t record_count);

    /* Required. Returns the first records of a range with oar_records_add, in order: at least one, unless the range has
     * none. Stop once their values total bytes_wanted bytes. You may stop earlier. */
    oar_status (*read)(void *db, const oar_key_range *range, size_t bytes_wanted, oar_records *records);

    /* Required. Releases db, even if it fails. Called once for each successful open. */
    oar_status (*close)(void *db);

    /* Optional. Releases user_data. Called once, when the configuration and all its servers and clients are freed. */
    void (*destroy)(void *user_data);

    /* Optional, and called only by oar_database_check. crash is called instead of close, and loses what a power
     * failure would. fail_next_write makes the next write fail at a step that `seed` determines. */
    void (*crash)(void *db);
    void (*fail_next_write)(void *db, uint64_t seed);
} oar_database;

#define OAR_DATABASE_CREATE 1u /* the store is being formatted */

/* Makes all later calls that format, restore or open a server with this configuration use the database. The callbacks
 * are copied. Open a store with a database if and only if it was formatted with one. OAR_ERR_ORDER: the
 * configuration already has a database. After a failure, destroy is not called. */
OAR_API oar_status oar_config_use_database(oar_config *config, const oar_database *database, void *user_data);

/* Runs the conformance suite of logs, with about a hundred new databases and thousands of writes. Their files are in a
 * temporary folder in `directory` (NULL: that of the system). It checks durability only with crash, and atomicity only
 * with fail_next_write. It does not call destroy. OAR_ERR_CHECK_FAILED: oar_last_error() names the broken rule. */
OAR_API oar_status oar_database_check(const oar_database *database, void *user_data, const char *directory);

/* ---- Your own connections ---------------------------------------------------------------------------------------- */

/* Since ABI 1.2. Creates the sockets of servers and clients, for example Unix sockets or connections through a proxy.
 * For anything that is not a socket, pass its bytes through a Unix socket. Addresses keep the form host:port, and you
 * decide what they mean. If the configuration has TLS, it runs over these connections.
 *
 * The callbacks run on threads of the library, several at the same time. After OAR_OK, *fd belongs to the library. It
 * must be a socket of type SOCK_STREAM in AF_UNIX, AF_INET or AF_INET6. To fail, return oar_fail("what and why"). */
typedef struct oar_network {
    uint32_t struct_size;
    uint32_t flags; /* 0 */

    /* Required for servers. Returns a socket on which listen() was called. The library never deletes the file of a Unix
     * socket. After a failure, oar_server_start returns OAR_ERR_ADDRESS. */
    oar_status (*listen)(void *user_data, const char *address, int *fd);

    /* Required. Returns a connected socket. After a failure the library tries again later. If the callback has to wait,
     * it must also poll cancel_fd, and fail when cancel_fd is readable: the attempt has timed out, or a close is
     * waiting for it. Do not read or close cancel_fd. */
    oar_status (*connect)(void *user_data, const char *address, int cancel_fd, int *fd);

    /* Optional. As in oar_database. */
    void (*destroy)(void *user_data);
} oar_network;

/* Makes all servers and clients that are opened later with this configuration use the network. The callbacks are
 * copied. OAR_ERR_ORDER: the configuration already has a network. After a failure, destroy is not called. */
OAR_API oar_status oar_config_use_network(oar_config *config, const oar_network *network, void *user_data);

/* Runs the conformance suite of transports. Its addresses are 127.0.0.1 with ports that are free. It does not call
 * destroy. OAR_ERR_CHECK_FAILED: oar_last_error() names the broken rule. */
OAR_API oar_status oar_network_check(const oar_network *network, void *user_data);

/* ---- For tests: a cluster in memory ------------------------------------------------------------------------------ */

/* A cluster in one process, with disks and a network in memory, for the tests of an application. It runs real servers,
 * with threads and in real time, but without ports and files.
 *
 * The servers have the ids 1, 2, 3 and so on. oar_cluster_server returns an ordinary oar_server. You must not open, start,
 * close or free it: OAR_ERR_ORDER. In callbacks, functions of a cluster return OAR_ERR_WOULD_DEADLOCK, except
 * oar_cluster_split, _cut and _heal. */

/* Creates a new, empty state machine: *machine_user_data is the user_data of its callbacks, and destroy releases it.
 * Each call must return a separate one: with a shared state, a test finds no differences. `number` is the id of the
 * starting server. In a check or a simulation, it counts the machines from 1. The factory is called on the thread that
 * called the library. If it fails with oar_fail, that call returns OAR_ERR_STATE_MACHINE, and destroy is not called. */
typedef oar_status (*oar_machine_factory)(void *user_data, uint64_t number, void **machine_user_data);

typedef struct oar_cluster_options {
    uint32_t struct_size;
    uint32_t flags;                    /* OAR_CLUSTER_ bits */
    uint32_t servers;                  /* 1 to 9; default 3 */
    uint32_t pull_flags;               /* with OAR_CLUSTER_PULL: OAR_PULL_ bits */
    const oar_state_machine *machine;  /* the callbacks, which are copied */
    oar_machine_factory machine_new;   /* called at each start of a server */
    void *machine_new_user_data;
    oar_config *config;                /* for timing, snapshots, limits, sizes and priorities. NULL: defaults with short timeouts */
} oar_cluster_options;

#define OAR_CLUSTER_PULL 1u /* threads of the program execute the state machines: see oar_work_next */

/* Creates a cluster, which copies its configuration. No server runs yet. */
OAR_API oar_status oar_cluster_new(const oar_cluster_options *options, oar_cluster **cluster);

/* Starts a server with the data on its disk, or all that do not run if server_id is 0. It does not wait for the
 * state machine. OAR_ERR_ORDER: it already runs. OAR_ERR_NOT_FOUND, here and below: the cluster has no such server. */
OAR_API oar_status oar_cluster_start(oar_cluster *cluster, uint64_t server_id);

/* Returns the handle of a server that was started, even if it has stopped. It is valid until the server is started
 * again or the cluster is freed. With OAR_CLUSTER_PULL, start threads for it after each start. */
OAR_API oar_status oar_cluster_server(oar_cluster *cluster, uint64_t server_id, oar_server **server);

/* Creates one more server with an empty disk, and fills in *change for oar_client_change_membership, with kind
 * OAR_CHANGE_ADD_VOTER. Start the server first. A cluster has at most 16 servers: OAR_ERR_ORDER. */
OAR_API oar_status oar_cluster_add(oar_cluster *cluster, oar_change *change);

/* Gives a stopped server an empty disk with a new store, and fills in *change for oar_client_change_membership, with
 * kind OAR_CHANGE_REPLACE. OAR_ERR_ORDER: the server runs. */
OAR_API oar_status oar_cluster_replace(oar_cluster *cluster, uint64_t server_id, oar_change *change);

/* Waits until a majority agrees on a leader, and returns its id. The leader may change at any time. */
OAR_API oar_status oar_cluster_leader(oar_cluster *cluster, int64_t timeout, uint64_t *server_id);

/* Waits until all running members have executed every command that was acknowledged before the call. OAR_ERR_FENCED:
 * one of them has stopped after a failure. */
OAR_API oar_status oar_cluster_settle(oar_cluster *cluster, int64_t timeout);

/* Opens a client of the cluster. Free it with oar_client_free, before or after the cluster. Cuts of the network do
 * not affect it. options may be NULL; their member `servers` must be NULL. */
OAR_API oar_status oar_cluster_client(oar_cluster *cluster, const oar_client_options *options, oar_client **client);

/* Stops a server like oar_server_close, or all if server_id is 0, and destroys its state machine. If a server does
 * not run, it does nothing. If something hangs, the error names it, and you may call this again. */
OAR_API oar_status oar_cluster_stop(oar_cluster *cluster, uint64_t server_id);

/* Like oar_cluster_stop, but simulates a power failure: data that was not synced is lost. */
OAR_API oar_status oar_cluster_crash(oar_cluster *cluster, uint64_t server_id);

/* Cuts the network between the listed servers and all others, in both directions. Servers on the same side still
 * reach each other. */
OAR_API oar_status oar_cluster_split(oar_cluster *cluster, const uint64_t *server_ids, size_t count);

/* Loses all messages from one server to another. The other direction still works. */
OAR_API oar_status oar_cluster_cut(oar_cluster *cluster, uint64_t from, uint64_t to);

/* Ends all cuts of the network. */
OAR_API oar_status oar_cluster_heal(oar_cluster *cluster);

/* Stops all servers, destroys their state machines, and releases the handle. Waiting calls end first. If something
 * hangs, the error names it, and the handle stays valid. NULL is allowed. */
OAR_API oar_status oar_cluster_free(oar_cluster *cluster);

/* ---- For tests: checking a state machine ------------------------------------------------------------------------- */

/* These two functions check a state machine: the same commands must give the same results and the same state, a
 * restored snapshot must be equal to the captured state, and queries must change nothing.
 *
 * All callbacks run on the calling thread, one after the other. If a callback never returns, neither does the check.
 *
 * States are compared with state_hash or, without it, by the bytes of their snapshots. A state machine without
 * snapshot_write and restore cannot be checked: OAR_ERR_ARGUMENT.
 *
 * If a callback returns OAR_ERR_CANCELLED, the check ends and returns that. Every other failure of a callback counts
 * as a broken rule, except that query may refuse a query. */

/* Makes a command or a query with oar_buf_append. It must depend only on `random`, so that the same seed repeats a
 * check: use no rand(), clock or static variable. If it fails with oar_fail, the check returns that. */
typedef oar_status (*oar_generator)(void *user_data, uint64_t random, oar_buf *made);

typedef struct oar_check_options {
    uint32_t struct_size;
    uint32_t flags;                    /* OAR_CHECK_ bits */
    const oar_state_machine *machine;  /* the callbacks */
    oar_machine_factory machine_new;   /* creates a state machine, which is destroyed before the check ends */
    oar_generator command;             /* makes a valid command; the check damages some. NULL: random bytes */
    oar_generator query;               /* makes a query. NULL: command is used */
    void *user_data;                   /* the first argument of machine_new, command and query */
    uint64_t seed;                     /* determines commands, queries and damage; default 1 */
    uint32_t commands;                 /* number of commands: 300 */
    uint32_t clusters;                 /* oar_sim_run: number of clusters: 20 */
    uint64_t clusters_from;            /* oar_sim_run: the seed of the first cluster, default 1; later ones count up */
} oar_check_options;

#define OAR_CHECK_SNAPSHOTS_VARY 1u      /* equal states may have different snapshots: do not compare these */
#define OAR_CHECK_SNAPSHOTS_UNCHECKED 2u /* restore may accept a damaged byte, but not truncation */

/* Checks a state machine by calling it directly. It takes milliseconds; run it with every change.
 * OAR_ERR_CHECK_FAILED: the state machine breaks a rule. oar_last_error() names the rule and the command, and lists a
 * few commands and a seed that reproduce the failure. *report has more as JSON, also with OAR_OK. report may be NULL.
 *
 * "final" in the report is the hash of the state after the last command. It must be the same in every process, on
 * every machine and in every version of the program that runs in one cluster. Compare it with a fixed value in a
 * test, to find dependencies on the environment that all state machines in one process share. */
OAR_API oar_status oar_state_machine_check(const oar_check_options *options, char **report);

/* Runs oar_state_machine_check and, if the check passes, runs simulated clusters of the state machine: servers crash,
 * restart and restore snapshots, while clients retry commands. It takes seconds; run it before a release. The seed
 * repeats a cluster exactly. The report contains what happened. */
OAR_API oar_status oar_sim_run(const oar_check_options *options, char **report);

#ifdef __cplusplus
}
#endif

#endif /* OARLOCK_H */
