/* Backups from a state machine, the application's port, and the names and tags of members. */
#include "board.h"

#include <arpa/inet.h>
#include <sys/socket.h>

enum { N = 3 };

static struct member {
    struct board board;
    char address[32], dir[32], name[32], tag[32];
    const char *tags[2];
    oar_server *server;
    int listener;
    pthread_t acceptor;
} members[N];

static int dialled, dialers_destroyed;

static oar_node_options node_options(int i, int port) {
    static const char *const settings[] = {"timing.election_timeout_min=500ms", "timing.election_timeout_max=1s", "timing.heartbeat_interval=50ms"};
    struct member *m = &members[i];
    oar_node_options n;
    (void)snprintf(m->address, sizeof m->address, "127.0.0.1:%d", port);
    (void)snprintf(m->dir, sizeof m->dir, "data/%d", i + 1);
    (void)snprintf(m->name, sizeof m->name, "member-%d", i + 1);
    (void)snprintf(m->tag, sizeof m->tag, "api=/v=%d", i + 1);
    m->tags[0] = "zone=north", m->tags[1] = m->tag;
    OAR_INIT(&n);
    n.id = (uint64_t)i + 1, n.cluster = "boards", n.data_dir = m->dir, n.address = m->address;
    n.settings = settings, n.setting_count = 3, n.name = m->name, n.tags = m->tags, n.tag_count = 2;
    return n;
}

static oar_server_options server_options(int i) {
    oar_server_options o;
    OAR_INIT(&o);
    o.machine = &board_callbacks, o.machine_user_data = &members[i].board, o.application = "board";
    return o;
}

/* ---- A backup from a state machine ---- */

static pthread_t caller;

static oar_status write_on_calling_thread(void *board, void *snapshot, oar_writer *writer) {
    CHECK(pthread_equal(caller, pthread_self()));
    return board_callbacks.snapshot_write(board, snapshot, writer);
}
static oar_status fail_to_write(void *board, void *snapshot, oar_writer *writer) {
    OK(board_callbacks.snapshot_write(board, snapshot, writer));
    return oar_fail("the old system is down");
}
static void never_destroy(void *board) { (void)board, fail_at(__FILE__, __LINE__, "destroy was called"); }

static void existing_data_becomes_a_cluster(void) {
    struct board old = {.counters = {0, 41}};
    const struct goal goal = {1, 0};
    oar_state_machine callbacks = board_callbacks;
    oar_backup_source source;
    oar_backup_info info;
    oar_client *client;
    void *answer;
    size_t len;
    OAR_INIT(&source), OAR_INIT(&info);
    caller = pthread_self(), callbacks.snapshot_write = write_on_calling_thread, callbacks.destroy = never_destroy;
    source.machine = &callbacks, source.machine_user_data = &old, source.application = "board", source.index = 5000;
    OK(oar_backup_machine(&source, "old.backup", &info));
    CHECK(info.last_index == 5000);
    IS(oar_backup_machine(&source, "old.backup", NULL), OAR_ERR_EXISTS);

    oar_node_options n = node_options(0, free_ports(1));
    oar_server_options o = server_options(0);
    OK(oar_server_open_node(&n, &o, &members[0].server));
    OK(oar_server_create_from_backup(members[0].server, "old.backup"));
    OK(oar_server_client(members[0].server, NULL, &client));
    CHECK(increment(client, 1) > 5000);
    OK(oar_client_query(client, NULL, &goal, sizeof goal, WAIT_MAX, &answer, &len));
    CHECK(take_counter(answer, len) == 42);
    OK(oar_client_free(client));
    OK(oar_server_free(members[0].server));
}

static void failed_backup_leaves_no_file(void) {
    struct board old = {.counters = {1}};
    oar_state_machine callbacks = board_callbacks;
    oar_backup_source good, bad;
    int files = count_entries(".");
    OAR_INIT(&good);
    good.machine = &callbacks, good.machine_user_data = &old;
    IS(oar_backup_machine(NULL, "file", NULL), OAR_ERR_ARGUMENT);
    IS(oar_backup_machine(&good, NULL, NULL), OAR_ERR_ARGUMENT);
    IS(oar_backup_machine(&good, "missing/file", NULL), OAR_ERR_NOT_FOUND);
    bad = good, bad.machine = NULL;
    IS(oar_backup_machine(&bad, "file", NULL), OAR_ERR_ARGUMENT);
    bad = good, bad.flags = 1;
    IS(oar_backup_machine(&bad, "file", NULL), OAR_ERR_FLAGS);
    bad = good, bad.index = UINT64_MAX;
    FAILS_WITH(oar_backup_machine(&bad, "file", NULL), OAR_ERR_ARGUMENT, "too high");
    bad = good, bad.version = 2;
    FAILS_WITH(oar_backup_machine(&bad, "file", NULL), OAR_ERR_ARGUMENT, "version 2");
    bad = good, bad.level = 5;
    FAILS_WITH(oar_backup_machine(&bad, "file", NULL), OAR_ERR_ARGUMENT, "lower the level");
    bad.struct_size = offsetof(oar_backup_source, level); /* a program for ABI 1.9 */
    IS(oar_backup_machine(&bad, "missing/file", NULL), OAR_ERR_NOT_FOUND);
    bad = good, bad.machine = &machine_plain;
    IS(oar_backup_machine(&bad, "file", NULL), OAR_ERR_UNSUPPORTED);
    callbacks.snapshot_write = fail_to_write;
    FAILS_WITH(oar_backup_machine(&good, "file", NULL), OAR_ERR_SNAPSHOT, "the old system is down");
    CHECK(count_entries(".") == files);
}

/* ---- The application's port ---- */

static struct sockaddr_in socket_address(const char *address) {
    struct sockaddr_in at;
    memset(&at, 0, sizeof at);
    at.sin_family = AF_INET, at.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    at.sin_port = htons((uint16_t)atoi(strchr(address, ':') + 1));
    return at;
}

static oar_status dial(void *user_data, const char *address, int cancel_fd, int *fd) {
    struct sockaddr_in at = socket_address(address);
    (void)cancel_fd; /* a connection on the loopback address does not block */
    CHECK(user_data == &dialled && (*fd = socket(AF_INET, SOCK_STREAM, 0)) >= 0);
    if (connect(*fd, (struct sockaddr *)&at, sizeof at) == 0) return ADD(dialled), OAR_OK;
    (void)close(*fd);
    return oar_fail("cannot connect");
}
static void destroy_dialer(void *user_data) { (void)user_data, ADD(dialers_destroyed); }
static const oar_network dialer = {.struct_size = sizeof dialer, .connect = dial, .destroy = destroy_dialer};

struct arrival {
    oar_server *server;
    int fd;
};
static int arrivals;

/* The application reads one byte at a time until the owner is known. Its own protocol answers "hello". */
static void *serve_connection(void *argument) {
    struct arrival a = *(struct arrival *)argument;
    char head[OAR_HEAD_BYTES_MAX];
    size_t len = 0;
    uint32_t owner = OAR_OWNER_UNDECIDED;
    free(argument);
    while (owner == OAR_OWNER_UNDECIDED && read(a.fd, head + len, 1) == 1) OK(oar_recognize(head, ++len, &owner));
    if (owner == OAR_OWNER_APPLICATION) CHECK(write(a.fd, "hello", 5) == 5);
    if (owner == OAR_OWNER_OARLOCK) {
        oar_status status = oar_server_accept(a.server, a.fd, head, len);
        CHECK(status == OAR_OK || status == OAR_ERR_CLOSED || status == OAR_ERR_HANDLE);
    }
    CHECK(close(a.fd) == 0);
    __atomic_sub_fetch(&arrivals, 1, __ATOMIC_SEQ_CST);
    return NULL;
}

static void *accept_connections(void *member) {
    struct member *m = member;
    for (int fd; (fd = accept(m->listener, NULL, NULL)) >= 0;) {
        struct arrival *a = malloc(sizeof *a);
        CHECK(a != NULL);
        *a = (struct arrival){m->server, fd};
        ADD(arrivals);
        CHECK(pthread_detach(spawn(serve_connection, a)) == 0);
    }
    return NULL;
}

static void open_on_shared_port(int i, int port) {
    struct member *m = &members[i];
    oar_node_options n = node_options(i, port);
    oar_server_options o = server_options(i);
    struct sockaddr_in at = socket_address(m->address);
    int one = 1;
    o.flags = OAR_SERVER_SHARED_PORT, o.dialer = &dialer, o.dialer_user_data = &dialled;
    OK(oar_server_open_node(&n, &o, &m->server));
    CHECK((m->listener = socket(AF_INET, SOCK_STREAM, 0)) >= 0 && setsockopt(m->listener, SOL_SOCKET, SO_REUSEADDR, &one, sizeof one) == 0);
    CHECK(bind(m->listener, (struct sockaddr *)&at, sizeof at) == 0 && listen(m->listener, 16) == 0);
    m->acceptor = spawn(accept_connections, m);
}

static void close_shared_port(int i) {
    OK(oar_server_free(members[i].server));
    CHECK(shutdown(members[i].listener, SHUT_RDWR) == 0);
    join(members[i].acceptor);
    CHECK(close(members[i].listener) == 0);
}

/* Reports whether a call has returned the profile of the given member, and frees the profile. */
static bool is_profile_of(oar_status status, oar_profile **profile, uint64_t id) {
    const oar_profile *p = *profile;
    bool is = status == OAR_OK && p->id == id && p->tag_count > 0;
    if (is) {
        CHECK(p->struct_size == sizeof *p && strcmp(p->name, members[id - 1].name) == 0 && p->tag_count == 2);
        CHECK(strcmp(p->tags[0], members[id - 1].tag) == 0 && strcmp(oar_profile_tag(p, "api"), members[id - 1].tag + 4) == 0);
        CHECK(oar_profile_tag(p, "zon") == NULL && oar_profile_tag(p, "api=/v") == NULL && oar_profile_tag(p, NULL) == NULL);
    }
    oar_free(*profile);
    return is;
}

static void cluster_shares_the_ports_and_knows_its_leaders_tags(void) {
    int port = free_ports(N), fd;
    char greeting[5];
    oar_client_options remote;
    oar_client *client;
    oar_profile *p;
    for (int i = 0; i < N; i++) open_on_shared_port(i, port + i);
    OK(oar_server_create(members[0].server, NULL, 0));
    for (int i = 1; i < N; i++) OK(oar_server_join(members[i].server, members[0].address, 0, WAIT_MAX));
    CHECK(GET(dialled) >= N - 1);
    OK(dial(&dialled, members[1].address, -1, &fd));
    CHECK(write(fd, "GET / HTTP/1.0\r\n\r\n", 18) == 18 && recv(fd, greeting, 5, MSG_WAITALL) == 5 && memcmp(greeting, "hello", 5) == 0);
    CHECK(close(fd) == 0);

    OAR_INIT(&remote);
    remote.servers = members[2].address;
    OK(oar_client_open(NULL, &remote, &client));
    (void)increment(client, 0);
    EVENTUALLY(oar_client_transfer_leadership(client, 2, WAIT_MAX) == OAR_OK && is_profile_of(oar_client_profile(client, 0, WAIT_MAX, &p), &p, 2));
    EVENTUALLY(is_profile_of(oar_server_profile(members[0].server, 0, 0, &p), &p, info_of(members[0].server).leader));
    for (uint64_t id = 1; id <= N; id++) EVENTUALLY(is_profile_of(oar_server_profile(members[2].server, 0, id, &p), &p, id));
    IS(oar_server_profile(members[0].server, 0, 9, &p), OAR_ERR_NOT_FOUND);
    IS(oar_client_profile(client, 9, WAIT_MAX, &p), OAR_ERR_NOT_FOUND);
    IS(oar_server_profile(members[0].server, 7, 1, &p), OAR_ERR_NO_GROUP);
    CHECK(p == NULL);
    OK(oar_client_free(client));
    for (int i = 0; i < N; i++) close_shared_port(i);
    EVENTUALLY(GET(arrivals) == 0);
    CHECK(dialers_destroyed == N);
}

static oar_status never_listen(void *user_data, const char *address, int *fd) { return (void)user_data, (void)address, (void)fd, oar_fail("never"); }

static void bad_sockets_dialers_and_tags_are_refused(void) {
    static const char *const repeated[] = {"a=1", "a=2"}, *const no_value[] = {"a"}, *const bad_key[] = {"a b=1"};
    oar_node_options n = node_options(0, free_ports(1)), bad;
    oar_server_options o = server_options(0);
    oar_network listening = dialer;
    oar_server *s;
    oar_profile *p;
    uint32_t owner;
    int stream[2], datagrams[2];
    CHECK(socketpair(AF_UNIX, SOCK_STREAM, 0, stream) == 0 && socketpair(AF_UNIX, SOCK_DGRAM, 0, datagrams) == 0);
    IS(oar_recognize(NULL, 1, &owner), OAR_ERR_ARGUMENT);
    IS(oar_recognize("x", 1, NULL), OAR_ERR_ARGUMENT);
    OK(oar_recognize(NULL, 0, &owner));
    CHECK(owner == OAR_OWNER_UNDECIDED);

    listening.listen = never_listen, o.dialer = &listening, o.dialer_user_data = &dialled;
    FAILS_WITH(oar_server_open_node(&n, &o, &s), OAR_ERR_ARGUMENT, "listen");
    o.dialer = &dialer, bad = n, bad.tags = repeated;
    FAILS_WITH(oar_server_open_node(&bad, &o, &s), OAR_ERR_ARGUMENT, "twice");
    bad.tags = no_value, bad.tag_count = 1;
    FAILS_WITH(oar_server_open_node(&bad, &o, &s), OAR_ERR_ARGUMENT, "tags[0]");
    CHECK(dialers_destroyed == 0);
    bad.tags = bad_key;
    OK(oar_server_open_node(&bad, &o, &s));
    FAILS_WITH(oar_server_create(s, NULL, 0), OAR_ERR_CONFIG, "oar_node_options.tags");
    IS(oar_server_accept(s, stream[0], NULL, 0), OAR_ERR_ORDER);
    IS(oar_server_profile(s, 0, 0, &p), OAR_ERR_ORDER);
    OK(oar_server_free(s));

    n.struct_size = offsetof(oar_node_options, name); /* a program compiled for ABI 1.3 has no name and no tags */
    o.flags = OAR_SERVER_SHARED_PORT;
    OK(oar_server_open_node(&n, &o, &s));
    OK(oar_server_create(s, NULL, 0));
    OK(oar_server_wait_ready(s, WAIT_MAX));
    OK(oar_server_profile(s, 0, 0, &p));
    CHECK(p->id == 1 && p->name[0] == 0 && p->tag_count == 0);
    oar_free(p);
    IS(oar_server_profile(s, 0, 0, NULL), OAR_ERR_ARGUMENT);
    IS(oar_server_accept(s, -1, NULL, 0), OAR_ERR_ARGUMENT);
    IS(oar_server_accept(s, datagrams[0], NULL, 0), OAR_ERR_ARGUMENT);
    IS(oar_server_accept(s, stream[0], NULL, 1), OAR_ERR_ARGUMENT);
    OK(oar_server_close(s));
    IS(oar_server_accept(s, stream[0], NULL, 0), OAR_ERR_CLOSED);
    OK(oar_server_free(s));
    for (int i = 0; i < 2; i++) CHECK(close(stream[i]) == 0 && close(datagrams[i]) == 0); /* the library has closed none of them */
}

const struct test moving_in_tests[] = {
    TEST(moving_in, existing_data_becomes_a_cluster),
    TEST(moving_in, failed_backup_leaves_no_file),
    TEST(moving_in, cluster_shares_the_ports_and_knows_its_leaders_tags),
    TEST(moving_in, bad_sockets_dialers_and_tags_are_refused),
    {NULL, NULL},
};
