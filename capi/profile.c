/* The names and tags of members. */
#include "internal.h"

#include "_cgo_export.h"

oar_status oar_server_profile(oar_server *server, uint64_t group, uint64_t member_id, oar_profile **profile) {
    OAR_ENTER();
    if (profile == NULL) return oar_failed(OAR_ERR_ARGUMENT, "profile is NULL");
    *profile = NULL;
    return OAR_WITH_SERVER(server, OAR_GO(oargo_server_profile(go, group == 0 ? OAR_GROUP_DEFAULT : group, member_id, profile)));
}

oar_status oar_client_profile(oar_client *client, uint64_t member_id, int64_t timeout, oar_profile **profile) {
    OAR_ENTER();
    if (profile == NULL) return oar_failed(OAR_ERR_ARGUMENT, "profile is NULL");
    *profile = NULL;
    return OAR_WITH_CLIENT(client, timeout, OAR_IN_BACKGROUND_TIMED(oargo_client_profile(go, member_id, timeout, profile, &task)));
}

const char *oar_profile_tag(const oar_profile *profile, const char *key) {
    if (profile == NULL || key == NULL || strchr(key, '=') != NULL) return NULL;
    size_t len = strlen(key);
    for (size_t i = 0; i < profile->tag_count; i++)
        if (strncmp(profile->tags[i], key, len) == 0 && profile->tags[i][len] == '=') return profile->tags[i] + len + 1;
    return NULL;
}
