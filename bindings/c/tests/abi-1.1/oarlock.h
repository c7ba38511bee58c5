/* oarlock.h of ABI 1.1 without its comments. Never change this file. */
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
#define OAR_ABI_MAJOR 1
#define OAR_ABI_MINOR 1
#define OAR_CLASS_RETRYABLE 1u
#define OAR_CLASS_MAYBE_COMMITTED 2u
#define OAR_CLASS_REDIRECT 4u
#define OAR_CLASS_FATAL 8u
#define OAR_CLASS_APPLIED 16u
#define OAR_STATUS_LIST(X)                                                                                             \
    X(OAR_OK, 0, 0u, "success")                                                                                        \
    X(OAR_ERR_ARGUMENT, 1, 0u, "an argument cannot be")                                                                \
    X(OAR_ERR_HANDLE, 2, 0u, "no handle of this type, or one that was freed")                                          \
    X(OAR_ERR_STRUCT_SIZE, 3, 0u, "a struct's struct_size is none that any version of it has had")                     \
    X(OAR_ERR_FLAGS, 4, 0u, "a flag that this version does not know")                                                  \
    X(OAR_ERR_CONFIG, 5, 0u, "a configuration that cannot work")                                                       \
    X(OAR_ERR_ORDER, 6, 0u, "not at this point: called too early, or twice")                                           \
    X(OAR_ERR_WOULD_DEADLOCK, 7, 0u, "this callback must not make this call: it would wait for itself")                \
    X(OAR_ERR_FORKED, 8, 8u, "the library does not work in a forked child; use exec or posix_spawn")                   \
    X(OAR_ERR_ABI, 9, 0u, "the library is older than the header, or another major version")                           \
    X(OAR_ERR_NO_MEMORY, 10, 1u, "out of memory; nothing was begun")                                                   \
    X(OAR_ERR_TOO_LARGE, 11, 0u, "larger than the server's limits allow")                                              \
    X(OAR_ERR_MALFORMED, 12, 0u, "a request that makes no sense to a server")                                          \
    X(OAR_ERR_UNSUPPORTED, 13, 0u, "not in this version")                                                              \
    X(OAR_ERR_NOT_FOUND, 14, 0u, "there is no such file or member")                                                    \
    X(OAR_ERR_EXISTS, 15, 0u, "there is such a file already")                                                          \
    X(OAR_ERR_TIMEOUT, 100, 1u, "the time that was given is over; nothing is left behind")                             \
    X(OAR_ERR_UNKNOWN, 101, 2u, "the outcome is not known: the command may have been applied, or may yet be")          \
    X(OAR_ERR_NOT_SENT, 102, 1u, "ended before anything was sent")                                                     \
    X(OAR_ERR_BUSY, 103, 1u, "a queue is full, or a change of the membership cannot begin yet: later")                 \
    X(OAR_ERR_CLOSED, 104, 0u, "closed")                                                                               \
    X(OAR_ERR_INTERRUPTED, 105, 1u, "a signal came while waiting")                                                     \
    X(OAR_ERR_PENDING, 106, 2u, "not ended yet: wait for it again, and begin no other")                                \
    X(OAR_ERR_CANCELLED, 107, 0u, "given up by the caller")                                                            \
    X(OAR_ERR_NOT_LEADER, 200, 5u, "another server leads")                                                             \
    X(OAR_ERR_NO_LEADER, 201, 1u, "no server leads at the moment")                                                     \
    X(OAR_ERR_NOT_READY, 202, 1u, "the replica is not ready to answer yet")                                            \
    X(OAR_ERR_NO_GROUP, 203, 0u, "there is no such group on this server")                                              \
    X(OAR_ERR_SESSION_EXPIRED, 204, 0u, "there is no such session, or it has expired")                                 \
    X(OAR_ERR_SEQUENCE, 205, 0u, "a sequence below the session's floor, or too far above it")                          \
    X(OAR_ERR_CLUSTER, 206, 0u, "a server of another cluster")                                                         \
    X(OAR_ERR_VERSION, 207, 0u, "the two sides speak no common version of the protocol")                               \
    X(OAR_ERR_REFUSED, 208, 8u, "the other servers refuse this one: it is a stranger, was removed, or lost data")      \
    X(OAR_ERR_ADDRESS, 209, 1u, "an address cannot be listened on: taken, or not of this machine")                     \
    X(OAR_ERR_BEHIND, 210, 5u, "this server has not applied in time what the answer has to reflect")                   \
    X(OAR_ERR_CHANGE_IMPOSSIBLE, 211, 0u, "the change makes no sense for the membership that there is")                \
    X(OAR_ERR_CHANGE_OPEN, 212, 1u, "another change of the membership is under way")                                   \
    X(OAR_ERR_CHANGE_MOVED, 213, 0u, "the membership is not the one that the change starts from: look again")          \
    X(OAR_ERR_CHANGE_UNSAFE, 214, 1u, "the group could stand still after the change; forcing it passes this check")    \
    X(OAR_ERR_CHANGE_GIVEN_UP, 215, 1u, "a newcomer did not catch up, or the change was cancelled: all is as before")  \
    X(OAR_ERR_TRANSFER_TARGET, 216, 1u, "the chosen server cannot lead now, or no other one can")                      \
    X(OAR_ERR_TRANSFER_OPEN, 217, 1u, "leadership is being handed over to another server already")                     \
    X(OAR_ERR_TRANSFER_FAILED, 218, 1u, "the other server did not take over in time; the leader leads on")             \
    X(OAR_ERR_STORAGE, 300, 8u, "the store failed")                                                                    \
    X(OAR_ERR_NOT_FORMATTED, 301, 0u, "the directory holds no store: format it first")                                 \
    X(OAR_ERR_FORMATTED, 302, 0u, "the directory holds a store already")                                               \
    X(OAR_ERR_IN_USE, 303, 1u, "another process has the store open")                                                   \
    X(OAR_ERR_DAMAGED, 304, 8u, "the store is damaged")                                                                \
    X(OAR_ERR_FORMAT_VERSION, 305, 0u, "the store was written by another version")                                     \
    X(OAR_ERR_IO, 306, 1u, "the operating system refused a file or a connection")                                      \
    X(OAR_ERR_STATE_MACHINE, 400, 8u, "the state machine failed")                                                      \
    X(OAR_ERR_FENCED, 401, 8u, "the replica has stopped itself for good")                                              \
    X(OAR_ERR_RESULT_TOO_LARGE, 402, 16u, "applied, but its result is longer than the limit and was dropped")          \
    X(OAR_ERR_QUERY, 403, 0u, "the state machine answered the query with an error")                                    \
    X(OAR_ERR_ANSWER_TOO_LARGE, 404, 0u, "the query's answer is longer than the limit")                                \
    X(OAR_ERR_SNAPSHOT, 405, 1u, "the state machine did not give its snapshot; the replica goes on")                   \
    X(OAR_ERR_CHECK_FAILED, 406, 0u, "the state machine breaks a promise; the text and the report say which, and where")    \
    X(OAR_ERR_INTERNAL, 500, 2u, "a fault of the library; please report it with its text")
typedef int32_t oar_status;
enum oar_status_number {
#define OAR_STATUS_MEMBER_(name, number, class_bits, text) name = number,
    OAR_STATUS_LIST(OAR_STATUS_MEMBER_)
#undef OAR_STATUS_MEMBER_
    OAR_STATUS_MAX_ = 9999
};
typedef struct oar_config oar_config;
typedef struct oar_server oar_server;
typedef struct oar_client oar_client;
typedef struct oar_call oar_call;
typedef struct oar_queue oar_queue;
typedef struct oar_events oar_events;
typedef struct oar_cluster oar_cluster;
typedef struct oar_results oar_results;
typedef struct oar_buf oar_buf;
typedef struct oar_writer oar_writer;
typedef struct oar_reader oar_reader;
#define OAR_FOREVER ((int64_t)-1)
#define OAR_SECOND ((int64_t)1000000000)
#define OAR_MILLISECOND ((int64_t)1000000)
#define OAR_INIT(p) oar_init_((p), sizeof *(p))
static __inline__ void oar_init_(void *at, size_t size) {
    uint32_t struct_size;
    struct_size = (uint32_t)size;
    memset(at, 0, size);
    memcpy(at, &struct_size, sizeof struct_size);
}
#define OAR_GROUP_DEFAULT ((uint64_t)1)
OAR_API const char *oar_version(void);
OAR_API oar_status oar_check_abi(uint32_t abi_major, uint32_t abi_minor);
#define OAR_CHECK_ABI() oar_check_abi(OAR_ABI_MAJOR, OAR_ABI_MINOR)
OAR_API const char *oar_status_name(oar_status status);
OAR_API const char *oar_status_text(oar_status status);
OAR_API uint32_t oar_status_class(oar_status status);
OAR_API const char *oar_last_error(void);
typedef struct oar_error_detail {
    uint32_t struct_size;
    oar_status status;
    oar_status cause;
    uint32_t class_bits;
    uint64_t leader;
    const char *leader_address;
    int32_t system_error;
    uint32_t reserved;
} oar_error_detail;
OAR_API oar_status oar_last_error_detail(oar_error_detail *detail);
OAR_API void oar_free(void *memory);
typedef struct oar_runtime_options {
    uint32_t struct_size;
    int32_t gc_percent;
    int64_t memory_bytes_soft;
    int32_t processors;
    uint32_t flags;
} oar_runtime_options;
OAR_API oar_status oar_runtime_configure(const oar_runtime_options *options);
typedef struct oar_counts {
    uint32_t struct_size;
    uint32_t goroutines;
    uint32_t configs;
    uint32_t servers;
    uint32_t clients;
    uint32_t calls;
    uint32_t queues;
    uint32_t events;
    uint64_t bytes;
    uint32_t clusters;
    uint32_t reserved;
} oar_counts;
OAR_API oar_status oar_debug_counts(oar_counts *counts);
OAR_API oar_status oar_shutdown(int64_t timeout);
OAR_API oar_status oar_config_new(oar_config **config);
OAR_API oar_status oar_config_load_file(const char *path, oar_config **config);
OAR_API oar_status oar_config_parse(const char *text, size_t text_len, const char *path, oar_config **config);
OAR_API oar_status oar_config_generate(uint32_t members, const char *data_dir, uint16_t port_first, oar_config **config);
OAR_API oar_status oar_config_set(oar_config *config, const char *key, const char *value);
OAR_API oar_status oar_config_value(oar_config *config, const char *key, char **value);
OAR_API oar_status oar_config_validate(oar_config *config);
OAR_API oar_status oar_config_members(oar_config *config, uint64_t *ids, size_t room, size_t *count);
OAR_API oar_status oar_config_dump(oar_config *config, char **toml);
OAR_API oar_status oar_config_write_file(oar_config *config, const char *path);
OAR_API oar_status oar_config_free(oar_config *config);
typedef struct oar_entry {
    uint64_t index;
    uint64_t term;
    int64_t time;
    const void *command;
    size_t command_len;
    uint64_t reserved;
} oar_entry;
typedef struct oar_state_machine {
    uint32_t struct_size;
    uint32_t flags;
    oar_status (*apply)(void *user_data, const oar_entry *entries, size_t count, oar_results *results);
    oar_status (*query)(void *user_data, const void *query, size_t query_len, oar_buf *answer);
    oar_status (*snapshot_prepare)(void *user_data, void **snapshot);
    oar_status (*snapshot_write)(void *user_data, void *snapshot, oar_writer *writer);
    void (*snapshot_release)(void *user_data, void *snapshot);
    oar_status (*restore)(void *user_data, oar_reader *reader);
    int (*next_due)(void *user_data, int64_t *time);
    oar_status (*expire)(void *user_data, uint64_t index, int64_t time);
    uint64_t (*state_hash)(void *user_data);
    void (*destroy)(void *user_data);
} oar_state_machine;
#define OAR_MACHINE_CONCURRENT_QUERIES 1u
OAR_API oar_status oar_fail(const char *text);
OAR_API oar_status oar_results_add(oar_results *results, const void *result, size_t result_len);
OAR_API oar_status oar_results_append(oar_results *results, const void *piece, size_t piece_len);
OAR_API oar_status oar_results_end(oar_results *results);
OAR_API oar_status oar_buf_append(oar_buf *buf, const void *bytes, size_t bytes_len);
OAR_API oar_status oar_writer_write(oar_writer *writer, const void *bytes, size_t bytes_len);
OAR_API oar_status oar_reader_read(oar_reader *reader, void *buffer, size_t buffer_len, size_t *got);
typedef struct oar_log_record {
    uint32_t struct_size;
    int32_t level;
    const char *component;
    const char *text;
} oar_log_record;
typedef struct oar_server_options {
    uint32_t struct_size;
    uint32_t flags;
    const oar_state_machine *machine;
    void *machine_user_data;
    uint32_t pull_flags;
    uint32_t reserved;
    void (*log)(void *log_user_data, const oar_log_record *record);
    void *log_user_data;
    void (*log_destroy)(void *log_user_data);
    const char *log_levels;
} oar_server_options;
#define OAR_SERVER_PULL 1u
OAR_API oar_status oar_server_format(oar_config *config, uint64_t server_id);
OAR_API oar_status oar_server_format_joining(oar_config *config, uint64_t server_id);
OAR_API oar_status oar_server_open(oar_config *config, uint64_t server_id, const oar_server_options *options,
                                   oar_server **server);
OAR_API oar_status oar_server_start(oar_server *server);
OAR_API oar_status oar_server_wait_ready(oar_server *server, int64_t timeout);
OAR_API oar_status oar_server_wait_stopped(oar_server *server, int64_t timeout);
OAR_API oar_status oar_server_close(oar_server *server);
OAR_API oar_status oar_server_free(oar_server *server);
#define OAR_ROLE_FOLLOWER 0u
#define OAR_ROLE_PRE_CANDIDATE 1u
#define OAR_ROLE_CANDIDATE 2u
#define OAR_ROLE_LEADER 3u
typedef struct oar_group_info {
    uint32_t struct_size;
    uint32_t role;
    uint64_t group;
    uint64_t term;
    uint64_t leader;
    uint64_t commit_index;
    uint64_t applied_index;
    uint64_t last_index;
    uint64_t snapshot_index;
    uint64_t sessions;
    uint64_t commands;
    uint32_t fenced;
    uint32_t voters;
    uint32_t learners;
    uint32_t refused;
    uint64_t membership_index;
    uint64_t successor;
    uint32_t flags;
    uint32_t priority;
} oar_group_info;
#define OAR_GROUP_CHANGING 1u
#define OAR_GROUP_REMOVED 2u
#define OAR_GROUP_TRANSFERRING 4u
#define OAR_GROUP_LEASE 8u
#define OAR_GROUP_STORAGE_HUNG 16u
OAR_API oar_status oar_server_group_info(oar_server *server, uint64_t group, oar_group_info *info);
typedef struct oar_identity {
    uint32_t struct_size;
    uint32_t reserved;
    uint64_t server;
    unsigned char cluster[16];
    unsigned char store[16];
} oar_identity;
OAR_API oar_status oar_server_identity(oar_server *server, oar_identity *identity);
OAR_API oar_status oar_server_status_json(oar_server *server, char **json);
OAR_API oar_status oar_server_snapshot(oar_server *server, uint64_t group, int64_t timeout);
typedef struct oar_propose_options {
    uint32_t struct_size;
    uint32_t flags;
    uint64_t group;
    uint64_t session;
    uint64_t sequence;
    uint64_t floor;
    int64_t timeout;
} oar_propose_options;
typedef struct oar_query_options {
    uint32_t struct_size;
    uint32_t flags;
    uint64_t group;
    uint32_t consistency;
    uint32_t reserved;
    int64_t timeout;
    int64_t max_age;
    uint64_t min_index;
} oar_query_options;
#define OAR_LINEARIZABLE 0u
#define OAR_STALE 1u
#define OAR_LEASE 2u
#define OAR_BOUNDED 3u
OAR_API oar_status oar_propose(oar_server *server, const oar_propose_options *options, const void *command,
                               size_t command_len, int64_t timeout, void **result, size_t *result_len);
OAR_API oar_status oar_query(oar_server *server, const oar_query_options *options, const void *query, size_t query_len,
                             int64_t timeout, void **answer, size_t *answer_len);
OAR_API oar_status oar_barrier(oar_server *server, uint64_t group, int64_t timeout);
OAR_API oar_status oar_barrier_at(oar_server *server, const oar_query_options *options, int64_t timeout);
OAR_API oar_status oar_session_open(oar_server *server, uint64_t group, int64_t timeout, uint64_t *session);
OAR_API oar_status oar_session_keep(oar_server *server, uint64_t group, uint64_t session, int64_t timeout);
OAR_API oar_status oar_session_close(oar_server *server, uint64_t group, uint64_t session, int64_t timeout);
typedef struct oar_completion {
    uint32_t struct_size;
    oar_status status;
    oar_status cause;
    uint32_t reserved;
    uint64_t tag;
    const void *result;
    size_t result_len;
    const char *text;
    uint64_t leader;
    const char *leader_address;
    int32_t system_error;
    uint32_t class_bits;
    uint64_t index;
} oar_completion;
typedef void (*oar_completion_callback)(void *user_data, const oar_completion *completion);
OAR_API oar_status oar_propose_async(oar_server *server, const oar_propose_options *options, const void *command,
                                     size_t command_len, oar_completion_callback callback, void *user_data);
OAR_API oar_status oar_query_async(oar_server *server, const oar_query_options *options, const void *query,
                                   size_t query_len, oar_completion_callback callback, void *user_data);
OAR_API oar_status oar_propose_queued(oar_server *server, const oar_propose_options *options, const void *command,
                                      size_t command_len, oar_queue *queue, uint64_t tag);
OAR_API oar_status oar_query_queued(oar_server *server, const oar_query_options *options, const void *query,
                                    size_t query_len, oar_queue *queue, uint64_t tag);
OAR_API oar_status oar_propose_start(oar_server *server, const oar_propose_options *options, const void *command,
                                     size_t command_len, oar_call **call);
OAR_API oar_status oar_query_start(oar_server *server, const oar_query_options *options, const void *query,
                                   size_t query_len, oar_call **call);
OAR_API oar_status oar_call_wait(oar_call *call, int64_t timeout, void **result, size_t *result_len);
OAR_API oar_status oar_call_cancel(oar_call *call);
OAR_API oar_status oar_call_free(oar_call *call);
OAR_API oar_status oar_queue_new(oar_queue **queue);
OAR_API oar_status oar_queue_next(oar_queue *queue, int64_t timeout, oar_completion *completions, size_t completion_size,
                                  size_t most, size_t *count);
OAR_API oar_status oar_queue_close(oar_queue *queue);
OAR_API oar_status oar_queue_free(oar_queue *queue);
#define OAR_WORK_APPLY 1u
#define OAR_WORK_QUERY 2u
#define OAR_WORK_SNAPSHOT_PREPARE 4u
#define OAR_WORK_SNAPSHOT_WRITE 8u
#define OAR_WORK_SNAPSHOT_RELEASE 16u
#define OAR_WORK_RESTORE 32u
#define OAR_WORK_STATE_HASH 64u
#define OAR_WORK_NEXT_DUE 128u
#define OAR_WORK_EXPIRE 256u
#define OAR_WORK_ALL 511u
#define OAR_WORK_CLOSED 0x80000000u
#define OAR_PULL_CONCURRENT_QUERIES 1u
#define OAR_PULL_NO_SNAPSHOTS 2u
#define OAR_PULL_STATE_HASH 4u
#define OAR_PULL_SCHEDULED 8u
typedef struct oar_work {
    uint32_t struct_size;
    uint32_t kind;
    uint64_t id;
    uint64_t group;
    const oar_entry *entries;
    size_t entry_count;
    const void *data;
    size_t data_len;
    uint64_t snapshot;
    oar_writer *writer;
    oar_reader *reader;
    uint64_t index;
    int64_t time;
} oar_work;
OAR_API oar_status oar_work_next(oar_server *server, uint32_t kinds, int64_t timeout, oar_work *work);
OAR_API oar_status oar_work_done(oar_server *server, uint64_t id, oar_status status, const void *data, size_t data_len);
OAR_API oar_status oar_work_abandon(oar_server *server);
typedef struct oar_change {
    uint32_t struct_size;
    uint32_t kind;
    uint64_t id;
    unsigned char store[16];
    const char *address;
} oar_change;
#define OAR_CHANGE_ADD_VOTER 1u
#define OAR_CHANGE_ADD_LEARNER 2u
#define OAR_CHANGE_PROMOTE 3u
#define OAR_CHANGE_DEMOTE 4u
#define OAR_CHANGE_REMOVE 5u
#define OAR_CHANGE_REPLACE 6u
#define OAR_CHANGE_ADDRESS 7u
typedef struct oar_order {
    uint32_t struct_size;
    uint32_t kind;
    uint64_t group;
    const oar_change *changes;
    size_t change_count;
    uint64_t from;
    uint64_t to;
    uint32_t flags;
    uint32_t reserved;
    int64_t timeout;
} oar_order;
#define OAR_ORDER_CHANGE 1u
#define OAR_ORDER_PLAN 2u
#define OAR_ORDER_MEMBERS 3u
#define OAR_ORDER_TRANSFER 4u
#define OAR_ORDER_STEP_DOWN 5u
#define OAR_FROM_BIRTH 1u
#define OAR_ORDER_FORCED 1u
#define OAR_ORDER_CANCEL 2u
OAR_API oar_status oar_change_membership(oar_server *server, const oar_order *order, int64_t timeout, void **result,
                                         size_t *result_len);
OAR_API oar_status oar_plan_membership(oar_server *server, const oar_order *order, int64_t timeout, void **result,
                                       size_t *result_len);
OAR_API oar_status oar_members(oar_server *server, uint64_t group, int64_t timeout, void **result, size_t *result_len);
OAR_API oar_status oar_transfer_leadership(oar_server *server, uint64_t group, uint64_t to, int64_t timeout);
OAR_API oar_status oar_step_down(oar_server *server, uint64_t group, int64_t timeout);
OAR_API oar_status oar_order_async(oar_server *server, const oar_order *order, oar_completion_callback callback, void *user_data);
OAR_API oar_status oar_order_queued(oar_server *server, const oar_order *order, oar_queue *queue, uint64_t tag);
OAR_API oar_status oar_order_start(oar_server *server, const oar_order *order, oar_call **call);
typedef struct oar_membership {
    uint32_t struct_size;
    uint32_t flags;
    uint64_t index;
    uint32_t members;
    uint32_t voters;
    uint32_t learners;
    uint32_t reserved;
} oar_membership;
#define OAR_MEMBERSHIP_CHANGING 1u
#define OAR_MEMBERSHIP_JOINT 2u
typedef struct oar_member {
    uint32_t struct_size;
    uint32_t roles;
    uint64_t id;
    unsigned char store[16];
    const char *address;
} oar_member;
#define OAR_MEMBER_VOTER 1u
#define OAR_MEMBER_OUTGOING 2u
#define OAR_MEMBER_LEARNER 4u
#define OAR_MEMBER_WANTED_VOTER 8u
#define OAR_MEMBER_WANTED_LEARNER 16u
OAR_API oar_status oar_membership_read(const void *result, size_t result_len, oar_membership *membership);
OAR_API oar_status oar_member_read(const void *result, size_t result_len, uint32_t number, oar_member *member);
typedef struct oar_plan {
    uint32_t struct_size;
    oar_status refused;
    const char *refused_text;
    uint32_t committed;
    uint32_t stages;
    uint32_t members;
    int32_t before;
    int32_t during;
    int32_t after;
} oar_plan;
typedef struct oar_plan_member {
    uint32_t struct_size;
    uint32_t flags;
    uint64_t id;
    unsigned char store[16];
    const char *address;
    int64_t silent;
    uint64_t behind;
} oar_plan_member;
#define OAR_PLAN_VOTES 1u
#define OAR_PLAN_LEARNS 2u
#define OAR_PLAN_WILL_VOTE 4u
#define OAR_PLAN_WILL_LEARN 8u
#define OAR_PLAN_HEARD 16u
OAR_API oar_status oar_plan_read(const void *result, size_t result_len, oar_plan *plan);
OAR_API oar_status oar_plan_member_read(const void *result, size_t result_len, uint32_t number, oar_plan_member *member);
OAR_API oar_status oar_plan_stage(const void *result, size_t result_len, uint32_t number, const void **stage, size_t *stage_len);
typedef struct oar_client_options {
    uint32_t struct_size;
    uint32_t flags;
    const char *servers;
    uint64_t group;
    uint32_t outstanding_max;
    uint32_t reserved;
    uint64_t outstanding_bytes_max;
    uint64_t response_bytes_max;
    int64_t dial_timeout;
    int64_t silence_max;
    int64_t backoff_min;
    int64_t backoff_max;
    int64_t close_timeout;
} oar_client_options;
#define OAR_CLIENT_SESSIONLESS 1u
#define OAR_CLIENT_READ_ANY 2u
OAR_API oar_status oar_client_open(oar_config *config, const oar_client_options *options, oar_client **client);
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
OAR_API oar_status oar_client_propose_start(oar_client *client, const oar_propose_options *options, const void *command,
                                            size_t command_len, oar_call **call);
OAR_API oar_status oar_client_query_start(oar_client *client, const oar_query_options *options, const void *query,
                                          size_t query_len, oar_call **call);
OAR_API oar_status oar_client_seen(oar_client *client, uint64_t *index);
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
OAR_API oar_status oar_client_status_json(oar_client *client, int64_t timeout, char **json);
OAR_API oar_status oar_client_members_json(oar_client *client, int64_t timeout, char **json);
OAR_API oar_status oar_client_close(oar_client *client);
OAR_API oar_status oar_client_free(oar_client *client);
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
    X(OAR_EVENT_REMOVED, 17, "removed")
enum oar_event_number {
#define OAR_EVENT_MEMBER_(name, number, text) name = number,
    OAR_EVENT_LIST(OAR_EVENT_MEMBER_)
#undef OAR_EVENT_MEMBER_
    OAR_EVENT_MAX_ = 9999
};
typedef struct oar_event {
    uint32_t struct_size;
    uint32_t kind;
    uint64_t group;
    uint64_t term;
    uint64_t index;
    uint64_t server;
    uint32_t role;
    uint32_t reserved;
    uint64_t dropped;
    int64_t elapsed;
    const char *text;
    const char *component;
    int32_t level;
    uint32_t reserved2;
} oar_event;
typedef struct oar_events_options {
    uint32_t struct_size;
    uint32_t flags;
    uint32_t room;
    uint32_t reserved;
    const char *log_levels;
} oar_events_options;
OAR_API oar_status oar_events_open(oar_server *server, const oar_events_options *options, oar_events **events);
OAR_API oar_status oar_events_next(oar_events *events, int64_t timeout, oar_event *event);
OAR_API oar_status oar_events_free(oar_events *events);
typedef oar_status (*oar_machine_factory)(void *user_data, uint64_t number, void **machine_user_data);
typedef struct oar_cluster_options {
    uint32_t struct_size;
    uint32_t flags;
    uint32_t servers;
    uint32_t pull_flags;
    const oar_state_machine *machine;
    oar_machine_factory machine_new;
    void *machine_new_user_data;
    oar_config *config;
} oar_cluster_options;
#define OAR_CLUSTER_PULL 1u
OAR_API oar_status oar_cluster_new(const oar_cluster_options *options, oar_cluster **cluster);
OAR_API oar_status oar_cluster_start(oar_cluster *cluster, uint64_t server_id);
OAR_API oar_status oar_cluster_server(oar_cluster *cluster, uint64_t server_id, oar_server **server);
OAR_API oar_status oar_cluster_add(oar_cluster *cluster, oar_change *change);
OAR_API oar_status oar_cluster_replace(oar_cluster *cluster, uint64_t server_id, oar_change *change);
OAR_API oar_status oar_cluster_leader(oar_cluster *cluster, int64_t timeout, uint64_t *server_id);
OAR_API oar_status oar_cluster_settle(oar_cluster *cluster, int64_t timeout);
OAR_API oar_status oar_cluster_client(oar_cluster *cluster, const oar_client_options *options, oar_client **client);
OAR_API oar_status oar_cluster_stop(oar_cluster *cluster, uint64_t server_id);
OAR_API oar_status oar_cluster_crash(oar_cluster *cluster, uint64_t server_id);
OAR_API oar_status oar_cluster_split(oar_cluster *cluster, const uint64_t *server_ids, size_t count);
OAR_API oar_status oar_cluster_cut(oar_cluster *cluster, uint64_t from, uint64_t to);
OAR_API oar_status oar_cluster_heal(oar_cluster *cluster);
OAR_API oar_status oar_cluster_free(oar_cluster *cluster);
typedef oar_status (*oar_generator)(void *user_data, uint64_t random, oar_buf *made);
typedef struct oar_check_options {
    uint32_t struct_size;
    uint32_t flags;
    const oar_state_machine *machine;
    oar_machine_factory machine_new;
    oar_generator command;
    oar_generator query;
    void *user_data;
    uint64_t seed;
    uint32_t commands;
    uint32_t clusters;
    uint64_t clusters_from;
} oar_check_options;
#define OAR_CHECK_SNAPSHOTS_VARY 1u
#define OAR_CHECK_SNAPSHOTS_UNCHECKED 2u
OAR_API oar_status oar_state_machine_check(const oar_check_options *options, char **report);
OAR_API oar_status oar_sim_run(const oar_check_options *options, char **report);
#ifdef __cplusplus
}
#endif
#endif
