/* A client's calls for upgrades and state checks. */
#include "internal.h"

#include "_cgo_export.h"

static oar_status copy_info_out(oar_upgrade_info *to, const oar_upgrade_info *from) {
    return to == NULL ? OAR_OK : oar_struct_copy_out(to, from, sizeof *from, "oar_upgrade_info", OAR_SIZE_BEFORE(oar_upgrade_info, level));
}

oar_status oar_client_upgrade(oar_client *client, uint32_t action, int64_t timeout, oar_upgrade_info *info, char **report) {
    OAR_ENTER();
    oar_upgrade_info after = {.struct_size = sizeof after};
    if (report != NULL) *report = NULL;
    OAR_TRY(copy_info_out(info, &after)); /* rejects an invalid struct before anything has been done */
    if (action > OAR_UPGRADE_RELEASE && action != OAR_UPGRADE_LEVEL_2)
        return oar_failed(OAR_ERR_ARGUMENT, "action is %u, which is not an OAR_UPGRADE_ value", action);
    OAR_TRY(OAR_WITH_CLIENT(client, timeout, OAR_IN_BACKGROUND_TIMED(oargo_client_upgrade(go, action, timeout, &after, report, &task))));
    return copy_info_out(info, &after);
}

oar_status oar_client_verify(oar_client *client, uint32_t flags, int64_t timeout, uint32_t *verdict, char **report) {
    OAR_ENTER();
    if (report != NULL) *report = NULL;
    if (verdict == NULL) return oar_failed(OAR_ERR_ARGUMENT, "verdict is NULL");
    *verdict = 0;
    if (flags & ~OAR_VERIFY_DISMISS) return oar_failed(OAR_ERR_FLAGS, "flags (%#x) contains an unknown flag", flags);
    return OAR_WITH_CLIENT(client, timeout, OAR_IN_BACKGROUND_TIMED(oargo_client_verify(go, flags, timeout, verdict, report, &task)));
}

static oar_status end_quarantine(oar_client *client, uint64_t server_id, bool replace, int64_t timeout) {
    if (server_id == 0) return oar_failed(OAR_ERR_ARGUMENT, "server_id is 0: name the server whose state differs");
    return OAR_WITH_CLIENT(client, timeout, OAR_IN_BACKGROUND_TIMED(oargo_client_end_quarantine(go, server_id, replace, timeout, &task)));
}

oar_status oar_client_replace_state(oar_client *client, uint64_t server_id, int64_t timeout) {
    OAR_ENTER();
    return end_quarantine(client, server_id, true, timeout);
}

oar_status oar_client_release_quarantine(oar_client *client, uint64_t server_id, int64_t timeout) {
    OAR_ENTER();
    return end_quarantine(client, server_id, false, timeout);
}
