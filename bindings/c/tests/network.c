/* An application's network. The test's network uses Unix sockets in the working directory and can inject faults. */
#include "harness.h"

#include <poll.h>
#include <sys/socket.h>
#include <sys/un.h>

enum fault { NO_FAULT, NO_SOCKET, DATAGRAMS, NOT_LISTENING, NOT_CONNECTED, ONE_PATH, KEEPS_FILE, REFUSES, WAITS };
static int fault, connects, cancelled, destroyed;
static struct machine machines[3];

static struct sockaddr_un path_of(const char *address) {
    struct sockaddr_un at = {.sun_family = AF_UNIX};
    (void)snprintf(at.sun_path, sizeof at.sun_path, "%s", GET(fault) == ONE_PATH ? "all" : address);
    return at;
}

static oar_status listen_on(void *user_data, const char *address, int *fd) {
    struct sockaddr_un at = path_of(address);
    CHECK(user_data == &fault);
    if (fault == NO_SOCKET) return OAR_OK;
    if (fault != KEEPS_FILE) (void)unlink(at.sun_path);
    *fd = socket(AF_UNIX, fault == DATAGRAMS ? SOCK_DGRAM : SOCK_STREAM, 0);
    if (bind(*fd, (struct sockaddr *)&at, sizeof at) != 0) return close(*fd), oar_fail("in use");
    if (fault != DATAGRAMS && fault != NOT_LISTENING) CHECK(listen(*fd, 1024) == 0);
    return OAR_OK;
}

static oar_status connect_to(void *user_data, const char *address, int cancel_fd, int *fd) {
    struct sockaddr_un at = path_of(address);
    struct pollfd cancel = {cancel_fd, POLLIN, 0};
    int with = GET(fault);
    CHECK(user_data == &fault && GET(destroyed) == 0);
    ADD(connects);
    while (with == WAITS && poll(&cancel, 1, -1) != 1) continue;
    if (with == WAITS) return ADD(cancelled), OAR_ERR_CANCELLED;
    if (with == REFUSES) return oar_fail("the proxy refuses");
    *fd = socket(AF_UNIX, SOCK_STREAM, 0);
    if (with == NOT_CONNECTED || connect(*fd, (struct sockaddr *)&at, sizeof at) == 0) return OAR_OK;
    return close(*fd), oar_fail("nobody listens");
}

static void destroy(void *user_data) { CHECK(user_data == &fault && ADD(destroyed) == 1); }

static const oar_network network = {sizeof network, 0, listen_on, connect_to, destroy};

static void correct_network_passes_the_check(void) {
    OK(oar_network_check(&network, &fault));
    CHECK(connects > 50 && destroyed == 0);
}

static void check_finds_each_fault(void) {
    static const char *const messages[] = {
        [NO_SOCKET] = "not a socket", [DATAGRAMS] = "SOCK_STREAM", [NOT_LISTENING] = "without calling listen", [NOT_CONNECTED] = "not connected",
        [ONE_PATH] = "listener for the requested address", [KEEPS_FILE] = "same address again", [REFUSES] = "the proxy refuses",
    };
    int files = 0;
    for (fault = NO_SOCKET; fault <= REFUSES; fault++) {
        FAILS_WITH(oar_network_check(&network, &fault), OAR_ERR_CHECK_FAILED, messages[fault]);
        if (files == 0) files = count_entries("/proc/self/fd");
        CHECK(count_entries("/proc/self/fd") == files);
    }
}

static void invalid_arguments_are_rejected(void) {
    oar_network n = network;
    oar_config *config = cluster_config(1, true);
    IS(oar_config_use_network(NULL, &n, &fault), OAR_ERR_HANDLE);
    n.listen = NULL;
    OK(oar_config_use_network(config, &n, &fault));
    IS(oar_config_use_network(config, &n, &fault), OAR_ERR_ORDER);
    oar_server *server = open_server(config, 1, &machine_full, machines);
    FAILS_WITH(oar_server_start(server), OAR_ERR_ADDRESS, "oar_network.listen is NULL");
    n.connect = NULL;
    FAILS_WITH(oar_config_use_network(config, &n, &fault), OAR_ERR_ARGUMENT, "oar_network.connect");
    n.flags = 1;
    IS(oar_network_check(&n, &fault), OAR_ERR_FLAGS);
    IS(oar_network_check(NULL, &fault), OAR_ERR_ARGUMENT);
    OK(oar_server_free(server));
    OK(oar_config_free(config));
}

static void cluster_runs_over_unix_sockets(void) {
    oar_server *s[3];
    oar_client *client;
    oar_config *config = cluster_config(3, false);
    OK(oar_config_use_network(config, &network, &fault));
    fault = REFUSES;
    for (int i = 0; i < 3; i++) machine_init(&machines[i]), s[i] = start_server(config, (uint64_t)i + 1, &machine_full, &machines[i]);
    OK(oar_client_open(config, NULL, &client));
    EVENTUALLY(GET(connects) > 20);
    PUT(fault, NO_FAULT);
    OK(oar_client_propose(client, NULL, "+5", 2, WAIT_MAX, NULL, NULL));
    int old = leader_of(s, 3);
    OK(oar_server_free(s[old]));
    OK(oar_client_propose(client, NULL, "+2", 2, WAIT_MAX, NULL, NULL));
    machine_init(&machines[old]);
    s[old] = start_server(config, (uint64_t)old + 1, &machine_full, &machines[old]);
    EVENTUALLY(GET(machines[old].sum) == 7);
    OK(oar_config_free(config));
    for (int i = 0; i < 3; i++) OK(oar_server_free(s[i]));
    CHECK(destroyed == 0);
    OK(oar_client_free(client));
    CHECK(destroyed == 1);
}

static void closing_cancels_a_blocked_connect(void) {
    oar_client *client;
    oar_call *call;
    oar_config *config = cluster_config(3, true);
    OK(oar_config_use_network(config, &network, &fault));
    fault = WAITS;
    OK(oar_client_open(config, NULL, &client));
    OK(oar_client_propose_start(client, NULL, "+1", 2, &call));
    EVENTUALLY(GET(connects) > 0);
    OK(oar_call_free(call));
    EVENTUALLY(oar_client_free(client) == OAR_OK);
    CHECK(cancelled == connects);
    oar_server *server = start_server(config, 1, &machine_full, machines);
    EVENTUALLY(GET(connects) > GET(cancelled));
    OK(oar_server_free(server));
    CHECK(cancelled == connects);
    OK(oar_config_free(config));
}

const struct test network_tests[] = {
    TEST(network, correct_network_passes_the_check),
    TEST(network, check_finds_each_fault),
    TEST(network, invalid_arguments_are_rejected),
    TEST(network, cluster_runs_over_unix_sockets),
    TEST(network, closing_cancels_a_blocked_connect),
    {NULL, NULL},
};
