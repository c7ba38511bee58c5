/* Assertions, thread helpers and the test runner. */
#include "harness.h"

#include <dirent.h>
#include <ftw.h>
#include <stdarg.h>
#include <sys/resource.h>

/* ---- Assertions ---- */

static const char *test_name = "?";

void fail_at(const char *file, int line, const char *format, ...) {
    char last[2048];
    va_list args;
    (void)snprintf(last, sizeof last, "%s", oar_last_error());
    flockfile(stdout);
    printf("%s:%d: in %s: ", file, line, test_name);
    va_start(args, format);
    vprintf(format, args);
    va_end(args);
    printf("\n    the last failure: %s\n", last);
    fflush(stdout);
    _exit(1);
}

void check_status(oar_status got, oar_status want, const char *what, const char *file, int line) {
    if (got != want) fail_at(file, line, "%s is %s, not %s", what, oar_status_name(got), oar_status_name(want));
    oar_error_detail detail;
    OAR_INIT(&detail);
    if (got == OAR_OK || oar_last_error_detail(&detail) != OAR_OK) return;
    if (detail.status != got) fail_at(file, line, "%s is %s, and the detail says %s", what, oar_status_name(got), oar_status_name(detail.status));
    if (oar_last_error()[0] == '\0') fail_at(file, line, "%s is %s, without a text", what, oar_status_name(got));
}

void check_text(const char *text, const char *part, const char *file, int line) {
    if (text == NULL || strstr(text, part) == NULL) fail_at(file, line, "\"%s\" is not in \"%s\"", part, text == NULL ? "NULL" : text);
}

int64_t now(void) {
    struct timespec t;
    CHECK(clock_gettime(CLOCK_MONOTONIC, &t) == 0);
    return (int64_t)t.tv_sec * OAR_SECOND + t.tv_nsec;
}

unsigned test_seed(void) {
    const char *text = getenv("OARLOCK_SEED");
    return text == NULL ? 1 : (unsigned)strtoull(text, NULL, 10);
}

void pause_a_little(void) {
    struct timespec t = {0, 2 * OAR_MILLISECOND};
    (void)nanosleep(&t, NULL);
}

static oar_error_detail last_detail(void) {
    oar_error_detail d;
    OAR_INIT(&d);
    OK(oar_last_error_detail(&d));
    return d;
}

oar_status last_cause(void) { return last_detail().cause; }
uint32_t last_class_bits(void) { return last_detail().class_bits; }

int count_entries(const char *folder) {
    int count = 0;
    DIR *dir = opendir(folder);
    CHECK(dir != NULL);
    while (readdir(dir) != NULL) count++;
    (void)closedir(dir);
    return count;
}

/* ---- Threads ---- */

pthread_t spawn(void *(*run)(void *), void *argument) {
    pthread_t thread;
    CHECK(pthread_create(&thread, NULL, run, argument) == 0);
    return thread;
}

/* Unlike the C library's malloc, that of GCC 12's sanitizer hangs in a child if another thread held its lock during the fork. */
pid_t fork_caller(void) {
    pid_t pid = fork();
    CHECK(pid >= 0);
    if (pid == 0 && getenv("ASAN_OPTIONS") != NULL) _exit(0);
    return pid;
}

void join(pthread_t thread) { CHECK(pthread_join(thread, NULL) == 0); }

void gate_pass(struct gate *gate) {
    pthread_mutex_lock(&gate->mutex);
    gate->inside++;
    while (!gate->open) pthread_cond_wait(&gate->changed, &gate->mutex);
    gate->inside--;
    pthread_mutex_unlock(&gate->mutex);
}

static void gate_set(struct gate *gate, bool open) {
    pthread_mutex_lock(&gate->mutex);
    gate->open = open;
    pthread_cond_broadcast(&gate->changed);
    pthread_mutex_unlock(&gate->mutex);
}

void gate_open(struct gate *gate) { gate_set(gate, true); }
void gate_shut(struct gate *gate) { gate_set(gate, false); }

int gate_inside(struct gate *gate) {
    pthread_mutex_lock(&gate->mutex);
    int inside = gate->inside;
    pthread_mutex_unlock(&gate->mutex);
    return inside;
}

/* ---- Running tests ---- */

static const struct test *const areas[] = {
    arguments_tests, structs_tests, errors_tests, config_tests, single_tests, sessions_tests, three_servers_tests, async_tests, event_loops_tests, calls_tests,
    machine_tests, habits_tests, hung_tests, deadlock_tests, signals_tests, durable_tests, events_tests, pull_tests, closing_tests,
    fork_tests, damage_tests, cluster_tests, members_tests, reads_tests, check_tests, leaks_tests, backup_tests,
    groups_tests, database_tests, network_tests, node_tests, upgrades_tests, waiting_tests, feed_tests, moving_in_tests,
    shards_tests, kv_tests, empty_buffers_tests,
};

enum { AREAS = sizeof areas / sizeof areas[0], TEST_SECONDS = 300 };

/* Runs in the child process. Runs one test, and checks that it has leaked no handle, memory or goroutine. */
static int run_test(const struct test *p) {
    test_name = p->name;
    (void)alarm(TEST_SECONDS); /* SIGALRM ends a test that hangs */
    oar_counts before = counts();
    p->run();
    int64_t until = now() + WAIT_MAX;
    for (;;) {
        oar_counts c = counts();
        if (c.configs + c.servers + c.clients + c.calls + c.queues + c.events + c.clusters + c.feeds == 0 && c.bytes == 0 && c.goroutines <= before.goroutines) break;
        if (now() > until)
            fail_at(__FILE__, __LINE__, "left behind: %u clusters, %u configs, %u servers, %u clients, %u calls, %u queues, %u events, %u feeds, %llu bytes, %u goroutines",
                    c.clusters, c.configs, c.servers, c.clients, c.calls, c.queues, c.events, (unsigned)c.feeds, (unsigned long long)c.bytes, c.goroutines - before.goroutines);
        pause_a_little();
    }
    return 0;
}

static const struct test *find_test(const char *name) {
    for (size_t i = 0; i < AREAS; i++)
        for (const struct test *p = areas[i]; p->name != NULL; p++)
            if (strcmp(p->name, name) == 0) return p;
    return NULL;
}

static int unlink_one(const char *path, const struct stat *st, int kind, struct FTW *at) {
    (void)st, (void)kind, (void)at;
    return remove(path);
}

struct child {
    pid_t pid;
    const struct test *test;
    int64_t since;
    char dir[32];
};

static void start_test(struct child *c, const char *self, const struct test *p) {
    strcpy(c->dir, "/tmp/oar-c-XXXXXX");
    CHECK(mkdtemp(c->dir) != NULL);
    c->test = p;
    c->since = now();
    c->pid = fork();
    CHECK(c->pid >= 0);
    if (c->pid > 0) return;
    if (chdir(c->dir) == 0) (void)execl(self, self, "--here", p->name, (char *)NULL);
    _exit(126);
}

/* Waits for one of the children and reports it. Returns whether it passed. */
static bool wait_for_test(struct child *children, int count) {
    int status = 0;
    struct rusage used;
    pid_t pid = wait4(-1, &status, 0, &used);
    for (int i = 0; i < count; i++) {
        struct child *c = &children[i];
        if (c->pid != pid) continue;
        c->pid = 0;
        (void)nftw(c->dir, unlink_one, 16, FTW_DEPTH | FTW_PHYS);
        bool ok = WIFEXITED(status) && WEXITSTATUS(status) == 0;
        printf("%s %s (%.1fs, %.1fs of a processor)", ok ? "ok    " : "FAILED", c->test->name, (double)(now() - c->since) / 1e9,
               (double)(used.ru_utime.tv_sec + used.ru_stime.tv_sec) + (double)(used.ru_utime.tv_usec + used.ru_stime.tv_usec) / 1e6);
        if (WIFSIGNALED(status)) printf(" by signal %d%s", WTERMSIG(status), WTERMSIG(status) == SIGALRM ? ": it hangs" : "");
        printf("\n");
        fflush(stdout);
        return ok;
    }
    return true; /* the process was not one of the tests */
}

/* Reports whether a test's name begins with one of the given names. */
static bool is_selected(const struct test *p, char **names) {
    if (*names == NULL) return true;
    for (; *names != NULL; names++)
        if (strncmp(p->name, *names, strlen(*names)) == 0) return true;
    return false;
}

/* `tests [NAME...]` runs the tests whose names begin with a NAME, or all tests. `tests --list` prints their names.
 * TEST_JOBS tests run at once; the default is 2. */
int main(int argc, char **argv) {
    char self[4096];
    struct child children[16];
    const char *jobs = getenv("TEST_JOBS");
    int most = jobs == NULL ? 2 : atoi(jobs), running = 0, ran = 0, failed = 0;
    if (argc == 3 && strcmp(argv[1], "--here") == 0) {
        const struct test *p = find_test(argv[2]);
        return p == NULL ? 2 : run_test(p);
    }
    if (realpath("/proc/self/exe", self) == NULL || most < 1 || most > 16) return 2;
    memset(children, 0, sizeof children);
    for (size_t i = 0; i < AREAS; i++)
        for (const struct test *p = areas[i]; p->name != NULL; p++) {
            if (argc == 2 && strcmp(argv[1], "--list") == 0) {
                puts(p->name);
                continue;
            }
            if (!is_selected(p, argv + 1)) continue;
            if (running == most) failed += !wait_for_test(children, most), running--;
            struct child *c = children;
            while (c->pid != 0) c++;
            start_test(c, self, p), running++, ran++;
        }
    for (; running > 0; running--) failed += !wait_for_test(children, most);
    if (ran == 0 && argc > 1 && strcmp(argv[1], "--list") != 0) return printf("no such test\n"), 2;
    return failed == 0 ? 0 : 1;
}
