/* Metrics. */
#include "internal.h"

#include "_cgo_export.h"

oar_status oar_server_metrics(oar_server *server, char **text) {
    OAR_ENTER();
    if (text == NULL) return oar_failed(OAR_ERR_ARGUMENT, "text is NULL");
    *text = NULL;
    OAR_TRY(oar_check_may_wait());
    struct oar_server_object *s = oar_handle_enter(server, OAR_SERVER);
    if (s == NULL) return OAR_ERR_HANDLE;
    oar_status status = OAR_GO(oargo_server_metrics(s->go, text));
    oar_handle_leave(server);
    return status;
}
