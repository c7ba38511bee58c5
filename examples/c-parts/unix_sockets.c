/* Connections through Unix sockets. Each address is the name of a socket in the working directory. */
#include <errno.h>
#include <oarlock.h>
#include <stdio.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

static oar_status open_socket(const char *address, int listens, int *fd) {
    struct sockaddr_un at = {.sun_family = AF_UNIX};
    const struct sockaddr *name = (const struct sockaddr *)&at;
    if (snprintf(at.sun_path, sizeof at.sun_path, "%s.socket", address) >= (int)sizeof at.sun_path) return oar_fail("the address is too long");
    if ((*fd = socket(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0)) < 0) return oar_fail(strerror(errno));
    if (listens) unlink(at.sun_path); /* a leftover: this server already holds its data directory's lock */
    if (listens ? bind(*fd, name, sizeof at) == 0 && listen(*fd, SOMAXCONN) == 0 : connect(*fd, name, sizeof at) == 0) return OAR_OK;
    oar_status status = oar_fail(strerror(errno));
    close(*fd);
    return status;
}

static oar_status listen_on(void *unused, const char *address, int *fd) { return (void)unused, open_socket(address, 1, fd); }

static oar_status connect_to(void *unused, const char *address, int cancel_fd, int *fd) {
    (void)unused, (void)cancel_fd; /* with SOCK_NONBLOCK, a Unix socket connects or fails at once */
    return open_socket(address, 0, fd);
}

const oar_network unix_sockets = {.struct_size = sizeof unix_sockets, .listen = listen_on, .connect = connect_to};
