/* The names and tags of members. */
#include "internal.h"

#include "_cgo_export.h"

oar_status oar_server_profile(oar_server *server, uint64_t group, uint64_t member_id, oar_profile **profile) {
    OAR_ENTER();
    uintptr_t go;
    if (profile == NULL) return oar_failed(OAR_ERR_ARGUMENT, "profile is NULL");
    *profile = NULL;
    OAR_TRY(oar_server_enter(server, &go));
    oar_status status = OAR_GO(oargo_server_profile(go, group == 0 ? OAR_GROUP_DEFAULT : group, member_id, profile));
    oar_handle_leave(server);
    return status;
}

oar_status oar_client_profile(oar_client *client, uint64_t member_id, int64_t timeout, oar_profile **profile) {
    OAR_ENTER();
    if (profile == NULL) return oar_failed(OAR_ERR_ARGUMENT, "profile is NULL");
    *profile = NULL;
    OAR_TRY(oar_check_timeout(timeout));
    OAR_TRY(oar_check_may_wait());
    struct oar_client_object *c = oar_handle_enter(client, OAR_CLIENT);
    if (c == NULL) return OAR_ERR_HANDLE;
    oar_status status = OAR_IN_BACKGROUND(oargo_client_profile(c->go, member_id, timeout, profile, &task));
    oar_handle_leave(client);
    return status;
}

const char *oar_profile_tag(const oar_profile *profile, const char *key) {
    if (profile == NULL || key == NULL || strchr(key, '=') != NULL) return NULL;
    size_t len = strlen(key);
    for (size_t i = 0; i < profile->tag_count; i++)
        if (strncmp(profile->tags[i], key, len) == 0 && profile->tags[i][len] == '=') return profile->tags[i] + len + 1;
    return NULL;
}
