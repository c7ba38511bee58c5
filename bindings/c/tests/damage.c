/* A store in which one file is corrupt, truncated or missing. The server either starts with all acknowledged commands,
 * or reports the damage. */
#include "harness.h"

#include <ftw.h>

enum { FILES_MAX = 64, SUM = 30 };

static struct machine machine;
static char files[FILES_MAX][200];
static int count;

static int collect_file(const char *path, const struct stat *st, int kind, struct FTW *at) {
    (void)at;
    if (kind != FTW_F || st->st_size == 0) return 0;
    CHECK(count < FILES_MAX && strlen(path) < sizeof files[0]);
    strcpy(files[count++], path);
    return 0;
}

/* Creates a store that contains a snapshot and later commands. */
static oar_config *create_store(void) {
    machine_init(&machine);
    oar_config *config = cluster_config(1, false);
    oar_server *server = start_server(config, 1, &machine_full, &machine);
    OK(oar_server_wait_ready(server, WAIT_MAX));
    for (long i = 1; i <= SUM; i++) {
        add(server, 1, i);
        if (i == SUM / 2) OK(oar_server_snapshot(server, 0, WAIT_MAX));
    }
    OK(oar_server_free(server));
    CHECK(system("rm data/1/log/reserve.?") == 0); /* these files are large, hold no data, and are recreated */
    CHECK(nftw("data", collect_file, 16, FTW_PHYS) == 0 && count >= 4);
    CHECK(system("cp -r data kept") == 0);
    return config;
}

enum damage { FLIPPED, CUT, GONE, DAMAGES };
static void damage_file(const char *path, enum damage how) {
    unsigned char bytes[16];
    if (how == GONE) {
        CHECK(remove(path) == 0);
        return;
    }
    FILE *f = fopen(path, "r+b");
    CHECK(f != NULL && fseek(f, 0, SEEK_END) == 0);
    long size = ftell(f), at = size / 2;
    if (how == FLIPPED) {
        CHECK(fseek(f, at, SEEK_SET) == 0);
        size_t n = fread(bytes, 1, sizeof bytes, f);
        for (size_t i = 0; i < n; i++) bytes[i] ^= 0x55;
        CHECK(fseek(f, at, SEEK_SET) == 0 && fwrite(bytes, 1, n, f) == n);
    }
    CHECK(fclose(f) == 0);
    if (how == CUT) CHECK(truncate(path, at) == 0);
}

/* Starts a server on the current files and returns the status. On success, sets *sum. */
static oar_status try_start(oar_config *config, long *sum) {
    machine.sum = 0;
    oar_server *server = open_server(config, 1, &machine_full, &machine);
    oar_status status = oar_server_start(server);
    if (status == OAR_OK) status = oar_server_wait_ready(server, WAIT_MAX);
    if (status == OAR_OK) *sum = sum_of(server);
    OK(oar_server_free(server));
    return status;
}

static void damaged_file_is_reported_or_harmless(void) {
    int reported[DAMAGES] = {0};
    oar_config *config = create_store();
    for (int i = 0; i < count; i++)
        for (enum damage how = FLIPPED; how < DAMAGES; how++) {
            long sum = 0;
            damage_file(files[i], how);
            oar_status status = try_start(config, &sum);
            /* A truncated or missing file may look as if it had never been written. Changed bytes must always be
             * detected. */
            if (status == OAR_ERR_INTERNAL || (how == FLIPPED && status != OAR_ERR_DAMAGED && (status != OAR_OK || sum != SUM)))
                fail_at(__FILE__, __LINE__, "%s, harmed in way %u: %s, sum %ld", files[i], how, oar_status_name(status), sum);
            if (status == OAR_ERR_DAMAGED) CHECK(oar_status_class(status) == OAR_CLASS_FATAL);
            reported[how] += status == OAR_ERR_DAMAGED;
            CHECK(system("rm -rf data && cp -r kept data") == 0);
        }
    for (int how = FLIPPED; how < DAMAGES; how++) CHECK(reported[how] > 0);
    OK(oar_config_free(config));
}

const struct test damage_tests[] = {
    TEST(damage, damaged_file_is_reported_or_harmless),
    {NULL, NULL},
};
