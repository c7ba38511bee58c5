/* Shared by all tests of the C interface: the test runner, assertions, and a state machine whose commands can provoke
 * failures. */
#ifndef HARNESS_H
#define HARNESS_H

#define _GNU_SOURCE
#include <errno.h>
#include <oarlock.h>
#include <pthread.h>
#include <signal.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

/* ---- Tests ---- */

/* Each test runs in its own process, in an empty working directory. */
struct test {
    const char *name;
    void (*run)(void);
};

/* Returns the seed of a randomized test: OARLOCK_SEED, or 1. `make long RUN=bindings` tries new seeds. */
unsigned test_seed(void);

#define TEST(area, run) {#area "." #run, run}

#define AREA(name) extern const struct test name##_tests[]
AREA(arguments);
AREA(async);
AREA(backup);
AREA(calls);
AREA(check);
AREA(closing);
AREA(cluster);
AREA(config);
AREA(damage);
AREA(database);
AREA(deadlock);
AREA(durable);
AREA(empty_buffers);
AREA(errors);
AREA(event_loops);
AREA(events);
AREA(feed);
AREA(fork);
AREA(groups);
AREA(habits);
AREA(hung);
AREA(kv);
AREA(leaks);
AREA(machine);
AREA(members);
AREA(moving_in);
AREA(network);
AREA(node);
AREA(pull);
AREA(reads);
AREA(sessions);
AREA(shards);
AREA(signals);
AREA(single);
AREA(structs);
AREA(three_servers);
AREA(upgrades);
AREA(waiting);

/* ---- Assertions ---- */

/* Prints the location, the message and the thread's last failure, and ends the process. */
void fail_at(const char *file, int line, const char *format, ...) __attribute__((format(printf, 3, 4), noreturn));
void check_status(oar_status got, oar_status want, const char *what, const char *file, int line);
void check_text(const char *text, const char *part, const char *file, int line);

#define CHECK(condition)                                                                                               \
    do {                                                                                                               \
        if (!(condition)) fail_at(__FILE__, __LINE__, "%s", #condition);                                               \
    } while (0)
#define IS(expression, status) check_status((expression), (status), #expression, __FILE__, __LINE__)
#define OK(expression) IS(expression, OAR_OK)
/* Checks the status, and that the error message contains `part`. */
#define FAILS_WITH(expression, status, part)                                                                                 \
    do {                                                                                                               \
        IS(expression, status);                                                                                        \
        check_text(oar_last_error(), part, __FILE__, __LINE__);                                                        \
    } while (0)
#define HAS(text, part) check_text(text, part, __FILE__, __LINE__)
/* The timeout for something that should happen soon. Only a failing test waits this long. */
#define WAIT_MAX (120 * OAR_SECOND)
/* Waits until a condition holds. */
#define EVENTUALLY(condition)                                                                                          \
    do {                                                                                                               \
        int64_t until_ = now() + WAIT_MAX;                                                                             \
        while (!(condition)) {                                                                                         \
            if (now() > until_) fail_at(__FILE__, __LINE__, "never: %s", #condition);                                  \
            pause_a_little();                                                                                          \
        }                                                                                                              \
    } while (0)

int64_t now(void); /* monotonic nanoseconds */
void pause_a_little(void);
int count_entries(const char *folder); /* counts threads or open files, given a directory in /proc */
oar_status last_cause(void);    /* the cause of the last failure */
uint32_t last_class_bits(void); /* the class bits of the last failure */

/* Atomic counters in C99. */
#define ADD(at) __atomic_add_fetch(&(at), 1, __ATOMIC_SEQ_CST)
#define GET(at) __atomic_load_n(&(at), __ATOMIC_SEQ_CST)
#define PUT(at, value) __atomic_store_n(&(at), (value), __ATOMIC_SEQ_CST)

/* ---- Threads ---- */

pthread_t spawn(void *(*run)(void *), void *argument);
void join(pthread_t thread);

/* Like fork, for a child that calls the library. Under AddressSanitizer the child exits at once, so only the parent is tested. */
pid_t fork_caller(void);

struct gate {
    pthread_mutex_t mutex;
    pthread_cond_t changed;
    bool open;
    int inside; /* the number of threads that wait at the gate */
};
#define GATE_INIT {PTHREAD_MUTEX_INITIALIZER, PTHREAD_COND_INITIALIZER, false, 0}
void gate_pass(struct gate *gate); /* waits until the gate is open */
void gate_open(struct gate *gate);
void gate_shut(struct gate *gate);
int gate_inside(struct gate *gate);

/* ---- Servers ---- */

/* A state machine that holds a sum. The command "+N" adds N and returns the sum as text. The other commands are "fail
 * TEXT", "empty", "many" (adds too many results), "big N" (returns N bytes), "pieces", "gate" (waits at the gate) and
 * "sleep MS". The empty query returns the sum; the other queries are "fail TEXT", "big N" and "gate". */
struct machine {
    long sum;
    int applied, queried, prepared, written, released, restored, destroyed;
    const char *prepare_fails, *write_fails, *restore_fails; /* if set, the callback fails with this message */
    bool restore_stops;                                      /* restore leaves bytes unread */
    int64_t due;                                             /* the due time of the timer, or 0 */
    int expired;
    bool expire_fails;
    struct gate gate;
    void (*hook)(struct machine *m, const char *callback); /* called in each callback */
};
extern const oar_state_machine machine_plain; /* has apply, query and destroy */
extern const oar_state_machine machine_full;  /* also has snapshots */
void machine_init(struct machine *m);

int free_ports(int count); /* reserves consecutive ports, and returns the first */
int silent_server(char *address, size_t size); /* accepts connections and never answers */
/* Returns the configuration of a new cluster with short timeouts. The logs are either in memory, or formatted below
 * "data" in the working directory. */
oar_config *cluster_config(unsigned members, bool memory);
/* Returns a configuration without members. Its timeouts are so long that a pause of the test machine causes no
 * election. */
oar_config *long_timeout_config(void);
void set(oar_config *config, const char *key, const char *value);
oar_server *open_server(oar_config *config, uint64_t id, const oar_state_machine *vtable, struct machine *m);
oar_server *start_server(oar_config *config, uint64_t id, const oar_state_machine *vtable, struct machine *m);
/* Starts a one-server cluster with its log in memory, and waits until it is ready. */
oar_server *start_single(const oar_state_machine *vtable, struct machine *m);
oar_server *start_single_with_client(const oar_state_machine *vtable, struct machine *m, oar_client **client);
/* Waits until one of the servers confirms that it is the leader, and returns its position in the array. */
int leader_of(oar_server **servers, int count);

oar_status propose(oar_server *server, const char *command, char *result, size_t room);
long sum_of(oar_server *server);                  /* queries the sum */
void add(oar_server *server, long n, long sum);   /* proposes "+n" and checks that the result is `sum` */
oar_group_info info_of(oar_server *server);
oar_counts counts(void);

#define BOGUS(type, number) ((type *)(uintptr_t)(number))

#endif
