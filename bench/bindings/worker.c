/* The worker for the C library, which runs three servers. ../worker.go describes the protocol.
 *
 *     worker CONFIG CLIENTS ASYNC READS DISK
 *
 * If ASYNC is "true", the clients are callbacks instead of threads. If READS is "true", they send queries. If DISK
 * is "true", the state is in the library's key-value store. */
#include <pthread.h>
#include <semaphore.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "oarlock.h"

enum { SERVERS = 3 };

static oar_server *servers[SERVERS];
static oar_server *leader;
static const uint64_t one = 1;
static int clients;
static bool reads;
static sem_t started, stopped; /* each is posted once for each client in a turn */

/* Finds the measured part of a turn, like the type window in ../worker.go. */
static struct window {
    double lead, turn, since, seconds;
    long first, measured;
    atomic_long calls;
    atomic_bool ended;
} w;
static pthread_mutex_t window_lock = PTHREAD_MUTEX_INITIALIZER;

static void must(oar_status status, const char *what) {
    if (status == OAR_OK) return;
    fprintf(stderr, "%s: %s: %s\n", what, oar_status_name(status), oar_last_error());
    exit(1);
}

static oar_status apply(void *at, const oar_entry *entries, size_t count, oar_results *results) {
    uint64_t *counter = at;
    for (size_t i = 0; i < count; i++) {
        uint64_t add = 0;
        memcpy(&add, entries[i].command, entries[i].command_len < sizeof add ? entries[i].command_len : sizeof add);
        *counter += add;
        oar_status status = oar_results_add(results, counter, sizeof *counter);
        if (status != OAR_OK) return status;
    }
    return OAR_OK;
}

#ifdef OAR_MACHINE_KV /* The worker is also compiled for older releases. */
/* Does the same as addOnDisk in ../disk.go. */
static oar_status add_on_disk(void *unused, const oar_entry *entry, size_t count, oar_results *results) {
    uint64_t key = entry->index * 7919 % 100000, value[16] = {0};
    const void *old;
    size_t len;
    (void)unused;
    (void)count;
    must(oar_kv_get(&key, sizeof key, &old, &len), "get");
    if (old != NULL) memcpy(value, old, sizeof value);
    value[0]++;
    must(oar_kv_put(&key, sizeof key, value, sizeof value), "put");
    return oar_results_add(results, value, sizeof value[0]);
}

static void use_disk(oar_state_machine *machine) {
    machine->flags = OAR_MACHINE_KV;
    machine->apply = add_on_disk;
}
#else
static void use_disk(oar_state_machine *machine) {
    (void)machine;
    must(OAR_ERR_UNSUPPORTED, "the key-value store");
}
#endif

static oar_status query(void *at, const void *q, size_t q_len, oar_buf *answer) {
    (void)q;
    (void)q_len;
    return oar_buf_append(answer, at, sizeof(uint64_t));
}

/* Waits for a server to become leader, and returns that server. */
static oar_server *find_leader(void) {
    for (int tries = 0; tries < 5000; tries++) {
        for (int i = 0; i < SERVERS; i++) {
            oar_group_info info;
            OAR_INIT(&info);
            if (oar_server_group_info(servers[i], 0, &info) == OAR_OK && info.role == OAR_ROLE_LEADER) return servers[i];
        }
        struct timespec pause = {0, 2000000};
        nanosleep(&pause, NULL);
    }
    fprintf(stderr, "no leader\n");
    exit(1);
}

static double now(void) {
    struct timespec t;
    clock_gettime(CLOCK_MONOTONIC, &t);
    return (double)t.tv_sec + (double)t.tv_nsec / 1e9;
}

/* Records a result, and returns whether the client must make another call. */
static bool count(void) {
    long n = ++w.calls;
    if (n % clients == 0) {
        pthread_mutex_lock(&window_lock);
        double elapsed = now() - w.since;
        if (w.first == 0 && elapsed >= w.lead) {
            w.first = n, w.since += elapsed;
        } else if (w.first > 0 && n > w.first && elapsed >= w.turn && !w.ended) {
            w.measured = n - w.first, w.seconds = elapsed, w.ended = true;
        }
        pthread_mutex_unlock(&window_lock);
    }
    if (!w.ended) return true;
    sem_post(&stopped);
    return false;
}

static void await(sem_t *s) {
    while (sem_wait(s) != 0) continue; /* A signal has interrupted the wait. */
}

static void *client(void *unused) {
    for (;;) {
        await(&started);
        do {
            void *result;
            size_t result_len;
            if (reads) {
                must(oar_query(leader, NULL, NULL, 0, 10 * OAR_SECOND, &result, &result_len), "query");
            } else {
                must(oar_propose(leader, NULL, &one, sizeof one, 10 * OAR_SECOND, &result, &result_len), "propose");
            }
            oar_free(result);
        } while (count());
    }
    return unused;
}

static void submit(oar_completion_callback callback) {
    if (reads) {
        must(oar_query_async(leader, NULL, NULL, 0, callback, NULL), "query");
    } else {
        must(oar_propose_async(leader, NULL, &one, sizeof one, callback, NULL), "propose");
    }
}

static void completed(void *unused, const oar_completion *completion) {
    (void)unused;
    must(completion->status, "result");
    if (count()) submit(completed);
}

static void take_turn(double lead, double turn, bool async) {
    leader = find_leader();
    w = (struct window){.lead = lead, .turn = turn, .since = now()};
    for (int i = 0; i < clients; i++) {
        if (async) {
            submit(completed);
        } else {
            sem_post(&started);
        }
    }
    for (int i = 0; i < clients; i++) await(&stopped);
    printf("{\"Calls\": %ld, \"Seconds\": %.9f, \"AllCalls\": %ld}\n", w.measured, w.seconds, (long)w.calls);
    fflush(stdout);
}

int main(int argc, char **argv) {
    static uint64_t counters[SERVERS];
    oar_config *config;
    if (argc != 6) return 2;
    clients = atoi(argv[2]);
    bool async = strcmp(argv[3], "true") == 0;
    reads = strcmp(argv[4], "true") == 0;
    must(OAR_CHECK_ABI(), "ABI");
    must(oar_config_load_file(argv[1], &config), "config");
    for (int i = 0; i < SERVERS; i++) {
        oar_state_machine machine;
        oar_server_options options;
        OAR_INIT(&machine);
        machine.apply = apply;
        machine.query = query;
        if (strcmp(argv[5], "true") == 0) use_disk(&machine);
        OAR_INIT(&options);
        options.machine = &machine;
        options.machine_user_data = &counters[i];
        must(oar_server_open(config, (uint64_t)i + 1, &options, &servers[i]), "open");
        must(oar_server_start(servers[i]), "start");
    }
    for (int i = 0; i < SERVERS; i++) must(oar_server_wait_ready(servers[i], 30 * OAR_SECOND), "ready");
    sem_init(&started, 0, 0);
    sem_init(&stopped, 0, 0);
    for (int i = 0; i < clients && !async; i++) {
        pthread_t thread;
        if (pthread_create(&thread, NULL, client, NULL) != 0) {
            fprintf(stderr, "cannot start a thread\n");
            return 1;
        }
    }
    for (double lead, turn; scanf("%lf %lf", &lead, &turn) == 2;) take_turn(lead, turn, async);
    for (int i = 0; i < SERVERS; i++) must(oar_server_free(servers[i]), "close");
    must(oar_config_free(config), "config");
    return 0;
}
