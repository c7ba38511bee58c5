/* The stock example in C. It reads a script from stdin and prints the transcript. */
#include <oarlock.h>
#include <stdio.h>
#include <stdlib.h>

/* Counts items by name. A command is a name and a number to add. A name contains no newline, because the snapshot has
 * one item a line. */
enum { NAME_BYTES_MAX = 255 };
struct thing {
    char *name;
    long n;
};
struct stock {
    struct thing *things; /* sorted by name, so that all servers write the same snapshot */
    size_t count;
};

/* Returns the position of an item, or the position at which it would be inserted. */
static size_t position_of(const struct stock *s, const char *name) {
    size_t at = 0;
    while (at < s->count && strcmp(s->things[at].name, name) < 0) at++;
    return at;
}
static struct thing *find(const struct stock *s, const char *name) {
    size_t at = position_of(s, name);
    return at < s->count && strcmp(s->things[at].name, name) == 0 ? &s->things[at] : NULL;
}

/* Executes a command, and sets *sum to the new number. Returns 0 if the command is invalid, and -1 without memory. */
static int add(struct stock *s, const char *bytes, size_t len, size_t digits_max, long *sum) {
    char *name = malloc(len + 1); /* also holds the number after the name */
    if (name == NULL) return -1;
    if (len > 0) memcpy(name, bytes, len);
    name[len] = 0;
    size_t space = strcspn(name, " \n"), minus = name[space] == ' ' && name[space + 1] == '-';
    char *number = name + space;
    size_t digits = *number == ' ' ? strspn(number + 1 + minus, "0123456789") : 0;
    if (space < 1 || space > NAME_BYTES_MAX || digits < 1 || digits > digits_max || number + 1 + minus + digits != name + len)
        return free(name), 0;
    *number = 0;
    struct thing *thing = find(s, name);
    if (thing == NULL) {
        size_t at = position_of(s, name);
        struct thing *larger = realloc(s->things, (s->count + 1) * sizeof *larger);
        if (larger == NULL) return free(name), -1;
        s->things = larger, thing = &larger[at];
        memmove(thing + 1, thing, (s->count++ - at) * sizeof *thing);
        thing->name = name, thing->n = 0;
    }
    *sum = thing->n += atol(number + 1);
    if (thing->name != name) free(name);
    return 1;
}

static void clear(struct stock *s) {
    while (s->count > 0) free(s->things[--s->count].name);
    free(s->things);
    s->things = NULL;
}

/* Returns the whole stock as text, which the caller frees. */
static char *stock_text(const struct stock *s, char end) {
    size_t size = 2, at = 0;
    for (size_t i = 0; i < s->count; i++) size += strlen(s->things[i].name) + 24;
    char *all = malloc(size);
    if (all == NULL) return NULL;
    for (size_t i = 0; i < s->count; i++) at += (size_t)snprintf(all + at, size - at, "%s %ld%c", s->things[i].name, s->things[i].n, end);
    strcpy(all + at, ".");
    return all;
}

/* ---- The callbacks ------------------------------------------------------------------------------------------------- */

static oar_status apply(void *stock, const oar_entry *entry, size_t one, oar_results *results) {
    char result[24] = "invalid";
    long sum;
    int done = add(stock, entry->command, entry->command_len, 9, &sum);
    (void)one;
    if (done < 0) return oar_fail("out of memory");
    if (done > 0) (void)snprintf(result, sizeof result, "%ld", sum);
    return oar_results_add(results, result, strlen(result));
}
static oar_status query(void *stock, const void *bytes, size_t len, oar_buf *answer) {
    char name[NAME_BYTES_MAX + 1], number[24], *all;
    if (len == 0) {
        all = stock_text(stock, ' ');
        oar_status status = all == NULL ? oar_fail("out of memory") : oar_buf_append(answer, all, strlen(all));
        return free(all), status;
    }
    (void)snprintf(name, sizeof name, "%.*s", (int)len, (const char *)bytes);
    const struct thing *thing = len < sizeof name ? find(stock, name) : NULL;
    if (thing == NULL) return oar_fail("no such item");
    (void)snprintf(number, sizeof number, "%ld", thing->n);
    return oar_buf_append(answer, number, strlen(number));
}
static oar_status prepare(void *stock, void **snapshot) {
    *snapshot = stock_text(stock, '\n');
    return *snapshot == NULL ? oar_fail("out of memory") : OAR_OK;
}
static oar_status write_snapshot(void *stock, void *snapshot, oar_writer *writer) {
    (void)stock;
    return oar_writer_write(writer, snapshot, strlen(snapshot));
}
static void release(void *stock, void *snapshot) {
    (void)stock;
    free(snapshot);
}
static oar_status restore(void *stock, oar_reader *reader) {
    char line[NAME_BYTES_MAX + 24] = "";
    size_t len = 0, got = 1;
    long sum;
    clear(stock);
    while (len < sizeof line) { /* read single bytes, because the line's length is unknown */
        oar_status status = oar_reader_read(reader, line + len, 1, &got);
        if (status != OAR_OK) return status;
        if (got == 0) return len == 1 && line[0] == '.' ? OAR_OK : oar_fail("the snapshot is truncated");
        if (line[len++] != '\n') continue;
        if (add(stock, line, len - 1, 19, &sum) <= 0) return oar_fail("invalid line in the snapshot, or out of memory");
        len = 0;
    }
    return oar_fail("a line of the snapshot is too long");
}
static void destroy(void *stock) {
    clear(stock);
    free(stock);
}
static oar_status create(void *unused, uint64_t number, void **stock) {
    (void)unused, (void)number;
    *stock = calloc(1, sizeof(struct stock));
    return *stock == NULL ? oar_fail("out of memory") : OAR_OK;
}

/* ---- The script ---------------------------------------------------------------------------------------------------- */

static void check(oar_status status, const char *line) {
    if (status == OAR_OK) return;
    fprintf(stderr, "%s: %s: %s\n", line, oar_status_name(status), oar_last_error());
    exit(1);
}

/* Stops the leader or partitions it from the others. */
static oar_status inject_fault(oar_cluster *cluster, const char *what) {
    uint64_t leader;
    oar_status status = oar_cluster_leader(cluster, OAR_FOREVER, &leader);
    if (status != OAR_OK) return status;
    if (strcmp(what, "crash leader") == 0) return oar_cluster_crash(cluster, leader);
    if (strcmp(what, "stop leader") == 0) return oar_cluster_stop(cluster, leader);
    return oar_cluster_split(cluster, &leader, 1);
}

/* Executes one line of the script. */
static void run_line(oar_cluster *cluster, oar_client *client, const char *line) {
    const char *space = strchr(line, ' '), *rest = space == NULL ? "" : space + 1;
    void *result = NULL;
    size_t len = 0;
    if (strncmp(line, "add ", 4) == 0) {
        check(oar_client_propose(client, NULL, rest, strlen(rest), OAR_FOREVER, &result, &len), line);
    } else if (strncmp(line, "show", 4) == 0) {
        oar_status status = oar_client_query(client, NULL, rest, strlen(rest), OAR_FOREVER, &result, &len);
        if (status != OAR_ERR_QUERY) check(status, line);
    } else if (strcmp(line, "start") == 0) {
        check(oar_cluster_start(cluster, 0), line);
    } else if (strcmp(line, "heal") == 0) {
        check(oar_cluster_heal(cluster), line);
    } else if (strcmp(line, "settle") == 0) {
        check(oar_cluster_settle(cluster, OAR_FOREVER), line);
    } else if (strcmp(line, "crash all") == 0) {
        check(oar_cluster_crash(cluster, 0), line);
    } else if (strcmp(line, "snapshot") == 0) {
        for (uint64_t id = 1; id <= 3; id++) {
            oar_server *server;
            check(oar_cluster_server(cluster, id, &server), line);
            check(oar_server_snapshot(server, 0, OAR_FOREVER), line);
        }
    } else if (strcmp(line, "crash leader") == 0 || strcmp(line, "stop leader") == 0 || strcmp(line, "split leader") == 0) {
        check(inject_fault(cluster, line), line);
    } else {
        printf("%s: unknown\n", line);
        return;
    }
    if (result != NULL) {
        printf("%s: %.*s\n", line, (int)len, (const char *)result);
    } else {
        printf("%s: %s\n", line, line[0] == 's' && line[1] == 'h' ? "refused" : "done");
    }
    oar_free(result);
}

int main(void) {
    char line[4096];
    oar_cluster *cluster;
    oar_client *client;
    oar_state_machine machine;
    oar_cluster_options options;
    OAR_INIT(&machine), OAR_INIT(&options);
    machine.apply = apply, machine.query = query, machine.restore = restore, machine.destroy = destroy;
    machine.snapshot_prepare = prepare, machine.snapshot_write = write_snapshot, machine.snapshot_release = release;
    options.machine = &machine, options.machine_new = create;
    options.application = "stock";
    check(oar_cluster_new(&options, &cluster), "create cluster");
    check(oar_cluster_start(cluster, 0), "start");
    check(oar_cluster_client(cluster, NULL, &client), "open client");
    while (fgets(line, sizeof line, stdin) != NULL) {
        line[strcspn(line, "\n")] = 0;
        if (line[0] != 0 && line[0] != '#') run_line(cluster, client, line);
    }
    check(oar_client_free(client), "close client");
    check(oar_cluster_free(cluster), "close cluster");
    return 0;
}
