/* Configurations. Their data lives in Go, so the object behind an oar_config is just a Go handle. */
#include "internal.h"

#include "_cgo_export.h"

static oar_status finish_open(oar_status status, const uintptr_t *go, oar_config **config) {
    if (status != OAR_OK) return status;
    *config = oar_handle_new(OAR_CONFIG, (void *)*go);
    if (*config != NULL) return OAR_OK;
    OAR_GO(oargo_config_free(*go));
    return OAR_ERR_NO_MEMORY;
}

static oar_status clear_output(void *out, const char *name) {
    if (out == NULL) return oar_failed(OAR_ERR_ARGUMENT, "%s is NULL", name);
    memset(out, 0, sizeof(void *));
    return OAR_OK;
}

static oar_status require_string(const char *argument, const char *name) {
    return argument == NULL ? oar_failed(OAR_ERR_ARGUMENT, "%s is NULL", name) : OAR_OK;
}

oar_status oar_config_enter(oar_config *config, uintptr_t *go) {
    *go = (uintptr_t)oar_handle_enter(config, OAR_CONFIG);
    return *go == 0 ? OAR_ERR_HANDLE : OAR_OK;
}

oar_status oar_config_new(oar_config **config) {
    uintptr_t go = 0;
    OAR_ENTER();
    OAR_TRY(clear_output(config, "config"));
    return finish_open(OAR_GO(oargo_config_new(&go)), &go, config);
}

oar_status oar_config_load_file(const char *path, oar_config **config) {
    uintptr_t go = 0;
    OAR_ENTER();
    OAR_TRY(clear_output(config, "config"));
    OAR_TRY(require_string(path, "path"));
    return finish_open(OAR_GO(oargo_config_load((char *)(uintptr_t)path, &go)), &go, config);
}

oar_status oar_config_parse(const char *toml, size_t toml_len, const char *path, oar_config **config) {
    uintptr_t go = 0;
    OAR_ENTER();
    OAR_TRY(clear_output(config, "config"));
    if (toml == NULL && toml_len > 0) return oar_failed(OAR_ERR_ARGUMENT, "text is NULL, but text_len is %zu", toml_len);
    return finish_open(OAR_GO(oargo_config_parse(OAR_FOR_GO(toml, toml_len), toml_len, (char *)(uintptr_t)path, &go)), &go, config);
}

oar_status oar_config_generate(uint32_t members, const char *data_dir, uint16_t port_first, oar_config **config) {
    uintptr_t go = 0;
    OAR_ENTER();
    OAR_TRY(clear_output(config, "config"));
    OAR_TRY(require_string(data_dir, "data_dir"));
    return finish_open(OAR_GO(oargo_config_generate(members, (char *)(uintptr_t)data_dir, port_first, &go)), &go, config);
}

oar_status oar_config_set(oar_config *config, const char *key, const char *value) {
    OAR_ENTER();
    OAR_TRY(require_string(key, "key"));
    OAR_TRY(require_string(value, "value"));
    return OAR_WITH_CONFIG(config, OAR_GO(oargo_config_set(go, (char *)(uintptr_t)key, (char *)(uintptr_t)value)));
}

oar_status oar_config_value(oar_config *config, const char *key, char **value) {
    OAR_ENTER();
    OAR_TRY(clear_output(value, "value"));
    OAR_TRY(require_string(key, "key"));
    return OAR_WITH_CONFIG(config, OAR_GO(oargo_config_value(go, (char *)(uintptr_t)key, value)));
}

oar_status oar_config_validate(oar_config *config) {
    OAR_ENTER();
    return OAR_WITH_CONFIG(config, OAR_GO(oargo_config_validate(go)));
}

oar_status oar_config_members(oar_config *config, uint64_t *ids, size_t room, size_t *count) {
    OAR_ENTER();
    if (count == NULL || (ids == NULL && room > 0)) return oar_failed(OAR_ERR_ARGUMENT, "count is NULL, or ids is NULL although room is not 0");
    *count = 0;
    return OAR_WITH_CONFIG(config, OAR_GO(oargo_config_members(go, OAR_FOR_GO(ids, room), room, count)));
}

oar_status oar_config_dump(oar_config *config, char **toml) {
    OAR_ENTER();
    OAR_TRY(clear_output(toml, "toml"));
    return OAR_WITH_CONFIG(config, OAR_GO(oargo_config_dump(go, toml)));
}

oar_status oar_config_write_file(oar_config *config, const char *path) {
    OAR_ENTER();
    OAR_TRY(require_string(path, "path"));
    return OAR_WITH_CONFIG(config, OAR_GO(oargo_config_write(go, (char *)(uintptr_t)path)));
}

oar_status oar_config_free(oar_config *config) {
    OAR_ENTER();
    if (config == NULL) return OAR_OK;
    uintptr_t go = (uintptr_t)oar_handle_end(config, OAR_CONFIG);
    if (go == 0) return OAR_ERR_HANDLE;
    OAR_GO(oargo_config_free(go));
    return OAR_OK;
}
