/* Sharing the application's port. */
#include "internal.h"

#include "_cgo_export.h"

static oar_status check_head(const void *head, size_t head_len) {
    return head != NULL || head_len == 0 ? OAR_OK : oar_failed(OAR_ERR_ARGUMENT, "head is NULL, but its length is %zu", head_len);
}

oar_status oar_recognize(const void *head, size_t head_len, uint32_t *owner) {
    OAR_ENTER();
    if (owner == NULL) return oar_failed(OAR_ERR_ARGUMENT, "owner is NULL");
    *owner = OAR_OWNER_UNDECIDED;
    OAR_TRY(check_head(head, head_len));
    return OAR_GO(oargo_recognize(OAR_FOR_GO(head, head_len), head_len, owner));
}

oar_status oar_server_accept(oar_server *server, int fd, const void *head, size_t head_len) {
    OAR_ENTER();
    OAR_TRY(check_head(head, head_len));
    struct oar_server_object *s = oar_handle_enter(server, OAR_SERVER);
    if (s == NULL) return OAR_ERR_HANDLE;
    oar_status status = OAR_GO(oargo_server_accept(s->go, fd, OAR_FOR_GO(head, head_len), head_len));
    oar_handle_leave(server);
    return status;
}
