/* The C++ state machine interface, and its adapter to the C callbacks. */
#ifndef OARLOCK_MACHINE_HPP
#define OARLOCK_MACHINE_HPP

#include <oarlock/basics.hpp>

#include <cstddef>
#include <cstdint>
#include <functional>
#include <optional>
#include <tuple>
#include <vector>

namespace oarlock {

/* A committed command. */
struct Entry {
    explicit Entry(const oar_entry &e) noexcept : index(e.index), term(e.term), time(e.time), command(e.command, e.command_len) {}

    std::uint64_t index;           /* log index; always increasing, but there may be gaps */
    std::uint64_t term;            /* the term of the leader that received the command */
    std::chrono::nanoseconds time; /* cluster time, which never decreases: the only clock a state machine may use */
    Bytes command;                 /* may be malformed or empty; the view is valid until apply returns */
};

/* Output stream for writing a snapshot. */
class Writer {
  public:
    explicit Writer(oar_writer *writer) noexcept : writer_(writer) {}
    void write(Bytes bytes) { check(failed = oar_writer_write(writer_, bytes.data(), bytes.size())); }

    oar_status failed = OAR_OK;

  private:
    oar_writer *writer_;
};

/* Input stream for reading a snapshot. */
class Reader {
  public:
    explicit Reader(oar_reader *reader) noexcept : reader_(reader) {}
    /* Reads up to `size` bytes, and returns the number read. A short read occurs only at the end of the snapshot. */
    std::size_t read(void *buffer, std::size_t size) {
        std::size_t got = 0;
        check(failed = oar_reader_read(reader_, buffer, size, &got));
        return got;
    }
    /* Reads and returns the rest of the snapshot. */
    std::string rest() {
        std::string all;
        for (std::size_t had = 0, step = 4096;; step *= 2) {
            all.resize(had + step);
            const std::size_t got = read(&all[had], step);
            had += got;
            if (got < step) return all.resize(had), all;
        }
    }

    oar_status failed = OAR_OK;

  private:
    oar_reader *reader_;
};

/* A function that writes the state captured by StateMachine::snapshot. */
using Snapshot = std::function<void(Writer &)>;

/* A query throws this to make its caller wait: `throw oarlock::NotYet{key}`. The server runs the query again after a
 * command has passed one of the topics to mark_changed, or after every batch if there are none. See docs/build/reads.md. */
class NotYet : public std::exception {
  public:
    NotYet() = default;
    NotYet(std::initializer_list<Bytes> list) : topics(list.begin(), list.end()) {}
    const char *what() const noexcept override { return "the query has no answer yet"; }

    std::vector<std::string> topics;
};

/* Wakes the queries that wait for a topic. Call it on the thread of apply, expire or commit. Elsewhere it does nothing,
 * so a unit test can call apply directly. */
inline void mark_changed(Bytes topic) {
    if (const oar_status status = oar_changed(topic.data(), topic.size()); status != OAR_ERR_ORDER) check(status);
}

/* Base class for the application's state machine.
 *
 * The state machine must be deterministic: the same commands must produce the same state and the same results on every
 * server. Do not depend on random numbers, memory addresses, the environment, any clock other than Entry::time, or the
 * iteration order of an unordered container.
 *
 * The state machine must be empty each time its server starts, because the server replays the log. If yours keeps its
 * state in a file or a database, it must also derive from Durable.
 *
 * Member functions are called one at a time, on a library thread (not always the same one). The function that
 * snapshot() returns runs on a separate thread, concurrently with commands. Inside any of these functions, blocking
 * library calls fail with OAR_ERR_WOULD_DEADLOCK. */
class StateMachine {
  public:
    virtual ~StateMachine() = default;

    /* Executes a command, and returns its result. Report an invalid command in the result; do not throw. If apply
     * throws, the replica stops, because entries cannot be skipped. */
    virtual std::string apply(const Entry &entry) = 0;

    /* Reads the state without changing it. If query throws, the caller receives OAR_ERR_QUERY with the exception's
     * message. Only NotYet makes the caller wait instead. */
    virtual std::string query(Bytes query) = 0;

    /* Captures the current state, and returns a function that will write it later on a separate thread. Capture the
     * state by value: `return [copy = state](Writer &to) { ... };`. Commands are blocked until snapshot returns, so it
     * must be quick. If it throws, the server tries again later. */
    virtual Snapshot snapshot() = 0;

    /* Replaces the state with the contents of a snapshot. It must read the entire snapshot. If it throws, the replica
     * stops. */
    virtual void restore(Reader &reader) = 0;
};

namespace detail {
/* How a Host recognizes the KvMachine of kv.hpp. */
class StoredByLibrary : public StateMachine {};
} // namespace detail

/* ---- Optional base classes for a state machine ------------------------------------------------------------------- */

/* Adds timers driven by cluster time (see Entry::time). Both functions must depend only on the state. */
class Timers {
  public:
    virtual ~Timers() = default;
    /* Returns the time at which the next timer is due, or std::nullopt if there is no timer. */
    virtual std::optional<std::chrono::nanoseconds> next_due() const noexcept = 0;
    /* Runs all timers that are due at `time`. Afterwards, next_due must return a later time or std::nullopt. */
    virtual void expire(std::uint64_t index, std::chrono::nanoseconds time) = 0;
};

/* Provides a hash of the state. Servers that have executed the same entries must return the same hash. Running
 * servers compare their hashes, and quarantine a replica that differs from the majority. */
class Hashed {
  public:
    virtual ~Hashed() = default;
    virtual std::uint64_t state_hash() const noexcept = 0;
};

/* Lets the program be upgraded one server at a time; see oar_declaration. If set_version or migrate throws, the replica
 * stops. */
class Versioned {
  public:
    virtual ~Versioned() = default;
    /* Returns the lowest and the highest version that this state machine implements, from 1. It is called before the
     * server starts. A new, empty state machine is in the lowest version. */
    virtual std::pair<std::uint64_t, std::uint64_t> versions() const = 0;
    /* Reports the active version, whose rules the state machine must follow. It is called at the start, before and
     * after each restore, after load, and after each migrate. It must not change the replicated state. */
    virtual void set_version(std::uint64_t active) = 0;
    /* Converts the state from version `to` - 1 to version `to`, on every server at the same entry. */
    virtual void migrate(std::uint64_t to, const Entry &entry) = 0;
};

/* Adds a schema, for libraries that derive commands from types; see oar_declaration and oar_state_machine.set_schema.
 * If set_schema or change_schema throws, the replica stops. */
class Typed {
  public:
    virtual ~Typed() = default;
    /* Returns one item for each method, argument and field. It is called before the server starts. */
    virtual std::vector<std::string> schema() const = 0;
    /* Reports the active schema, or std::nullopt if the group has none yet. `legacy` is true until the group is
     * finalized. It must not change the replicated state. */
    virtual void set_schema(const std::optional<std::vector<std::string>> &items, bool legacy) = 0;
    /* Runs at the entry that activates a schema, and must set each added field to its initial value. */
    virtual void change_schema(const std::vector<std::string> &items) = 0;
};

/* Checks commands on the leader, before they enter the log. */
class Admitter {
  public:
    virtual ~Admitter() = default;
    /* Throw to reject the command: the caller receives OAR_ERR_REJECTED with the exception's message. A leader that runs
     * an older program admits other commands, so apply must still handle any command. */
    virtual void admit(Bytes command) const = 0;
};

/* Allows query to run on several threads, concurrently with apply. */
struct ConcurrentQueries {};

/* Allows a command to return a different result when the same program version replays it after a restart. */
struct ResultsVary {};

/* Declares a state machine without state. See OAR_MACHINE_EMPTY_SNAPSHOTS. */
struct EmptySnapshots {};

/* A key-value pair that the library asks a Durable state machine or a Database to store. */
struct Record {
    explicit Record(const oar_record &r) noexcept : key(r.key, r.key_len) {
        if (r.value != nullptr) value = Bytes(r.value, r.value_len);
    }
    Bytes key;
    std::optional<Bytes> value; /* std::nullopt means delete the key */
};

/* The records to store in one transaction. Iterate with `for (const oarlock::Record &r : records)`. */
class Records {
  public:
    class iterator {
      public:
        explicit iterator(const oar_record *at) noexcept : at_(at) {}
        Record operator*() const noexcept { return Record(*at_); }
        iterator &operator++() noexcept { return ++at_, *this; }
        bool operator!=(const iterator &other) const noexcept { return at_ != other.at_; }

      private:
        const oar_record *at_;
    };
    Records(const oar_record *records, std::size_t count) noexcept : records_(records), count_(count) {}
    iterator begin() const noexcept { return iterator(records_); }
    iterator end() const noexcept { return iterator(records_ + count_); }
    std::size_t size() const noexcept { return count_; }

  private:
    const oar_record *records_;
    std::size_t count_;
};

/* Base class for a state machine that persists its own state, for example in SQLite, RocksDB or a file, and resumes
 * from that state after a restart. A crash may roll the storage back to an earlier commit, but must never leave a
 * partial commit. If load or commit throws, the replica stops. */
class Durable {
  public:
    virtual ~Durable() = default;
    /* Called first when the server starts. Passes all stored records to `add`, and returns the index of the last
     * commit, or 0 if the storage is new. */
    virtual std::uint64_t load(const std::function<void(Bytes key, Bytes value)> &add) = 0;
    /* Stores `index`, the records, and all state changes since the last commit in one transaction. If `all` is true,
     * `records` replaces all previously stored records. */
    virtual void commit(std::uint64_t index, const Records &records, bool all) = 0;
};

/* A Durable state machine whose state is too large to be copied regularly. The server cuts its log after each sync, and
 * takes a snapshot only when a member or a backup needs one. See docs/build/large-states.md. */
class DurableSyncer : public Durable {
  public:
    /* Makes every commit up to `index` survive a power failure, including the state that load has found. If it throws,
     * the replica stops. */
    virtual void sync(std::uint64_t index) = 0;
};

/* Holds a state machine. Converts implicitly from a std::unique_ptr or std::shared_ptr. */
class Machine {
  public:
    template <class M> Machine(std::shared_ptr<M> machine) : pointer(std::move(machine)) {
        static_assert(found<Timers, M> && found<Hashed, M> && found<Durable, M> && found<ConcurrentQueries, M> && found<ResultsVary, M> &&
                          found<Versioned, M> && found<Typed, M> && found<Admitter, M> && found<EmptySnapshots, M>,
                      "derive publicly from each state machine base class: class Mine : public StateMachine, public Durable");
        if (pointer == nullptr) throw std::invalid_argument("oarlock: the state machine is null");
    }
    template <class M> Machine(std::unique_ptr<M> machine) : Machine(std::shared_ptr<M>(std::move(machine))) {}

    std::shared_ptr<StateMachine> pointer;

  private:
    template <class Part, class M> static constexpr bool found = std::is_base_of_v<Part, M> == std::is_convertible_v<M *, Part *>;
};

/* ---- Adapter to the C callbacks ---------------------------------------------------------------------------------- */

/* Wraps a state machine and its optional base classes. A Host is the user_data of the C callbacks. */
class Host {
  public:
    explicit Host(Machine machine)
        : machine_(std::move(machine.pointer)), timers_(dynamic_cast<Timers *>(machine_.get())),
          hashed_(dynamic_cast<Hashed *>(machine_.get())), durable_(dynamic_cast<Durable *>(machine_.get())),
          versioned_(dynamic_cast<Versioned *>(machine_.get())), typed_(dynamic_cast<Typed *>(machine_.get())),
          admitter_(dynamic_cast<Admitter *>(machine_.get())), declared_(declare()) {}

    /* Returns the C callbacks for the features that this state machine implements. They refer to this Host's
     * declaration, so keep the Host until the library has copied them. */
    Defaults<oar_state_machine> callbacks() const {
        Defaults<oar_state_machine> m;
        if (dynamic_cast<ConcurrentQueries *>(machine_.get()) != nullptr) m.flags |= OAR_MACHINE_CONCURRENT_QUERIES;
        if (dynamic_cast<ResultsVary *>(machine_.get()) != nullptr) m.flags |= OAR_MACHINE_RESULTS_VARY;
        if (dynamic_cast<EmptySnapshots *>(machine_.get()) != nullptr) m.flags |= OAR_MACHINE_EMPTY_SNAPSHOTS;
        m.apply = apply, m.query = query;
        if (dynamic_cast<detail::StoredByLibrary *>(machine_.get()) != nullptr) {
            m.flags |= OAR_MACHINE_KV;
        } else {
            m.flags |= OAR_MACHINE_BATCHES;
            m.restore = restore;
            m.snapshot_prepare = prepare, m.snapshot_write = write, m.snapshot_release = release;
        }
        if (timers_ != nullptr) m.next_due = next_due, m.expire = expire;
        if (hashed_ != nullptr) m.state_hash = state_hash;
        if (durable_ != nullptr) m.load = load, m.commit = commit;
        if (dynamic_cast<DurableSyncer *>(durable_) != nullptr) m.sync = sync;
        if (versioned_ != nullptr) m.set_version = set_version, m.migrate = migrate;
        if (!declared_->items.empty()) m.set_schema = set_schema, m.change_schema = change_schema;
        if (admitter_ != nullptr) m.admit = admit;
        if (versioned_ != nullptr || typed_ != nullptr) m.declaration = &declared_->c;
        m.destroy = destroy;
        return m;
    }

    /* Gives up the state machine. The Host must not be used afterwards. */
    std::shared_ptr<StateMachine> take() noexcept { return std::move(machine_); }

    /* Runs application code, and converts any exception into a failure status with the exception's message. */
    template <class F> static oar_status guarded(F &&run) noexcept {
        try {
            run();
            return OAR_OK;
        } catch (const std::exception &e) {
            return oar_fail(e.what());
        } catch (...) {
            return oar_fail("the callback threw an exception that is not a std::exception");
        }
    }

  private:
    /* An oar_declaration with the strings that it points to. */
    struct Declaration {
        Defaults<oar_declaration> c;
        std::vector<std::string> items;
        std::vector<const char *> pointers;
    };
    std::shared_ptr<const Declaration> declare() const {
        auto d = std::make_shared<Declaration>();
        if (versioned_ != nullptr) std::tie(d->c.version_min, d->c.version_max) = versioned_->versions();
        if (typed_ != nullptr) d->items = typed_->schema();
        for (const std::string &item : d->items) {
            if (item.find('\0') != std::string::npos) throw std::invalid_argument("oarlock: a schema item contains a zero byte");
            d->pointers.push_back(item.c_str());
        }
        d->c.schema = d->pointers.data(), d->c.schema_count = d->pointers.size();
        return d;
    }

    static Host &of(void *host) noexcept { return *static_cast<Host *>(host); }

    static oar_status apply(void *host, const oar_entry *entries, std::size_t count, oar_results *results) noexcept {
        return guarded([&] {
            for (std::size_t i = 0; i < count; i++) {
                const std::string result = of(host).machine_->apply(Entry(entries[i]));
                check(oar_results_add(results, result.data(), result.size()));
            }
        });
    }
    static oar_status query(void *host, const void *query, std::size_t len, oar_buf *answer) noexcept {
        bool waits = false;
        const oar_status status = guarded([&] {
            try {
                const std::string text = of(host).machine_->query(Bytes(query, len));
                check(oar_buf_append(answer, text.data(), text.size()));
            } catch (const NotYet &e) {
                for (const std::string &topic : e.topics) check(oar_wait_for(topic.data(), topic.size()));
                waits = true;
            }
        });
        return waits ? OAR_ERR_NOT_YET : status;
    }
    static oar_status prepare(void *host, void **snapshot) noexcept {
        return guarded([&] {
            auto captured = std::make_unique<Snapshot>(of(host).machine_->snapshot());
            if (*captured == nullptr) throw std::logic_error("snapshot() returned an empty function");
            *snapshot = captured.release();
        });
    }
    static oar_status write(void *, void *snapshot, oar_writer *to) noexcept {
        Writer writer(to);
        const oar_status status = guarded([&] { (*static_cast<Snapshot *>(snapshot))(writer); });
        return writer.failed != OAR_OK ? writer.failed : status;
    }
    static void release(void *, void *snapshot) noexcept { delete static_cast<Snapshot *>(snapshot); }
    static oar_status restore(void *host, oar_reader *from) noexcept {
        Reader reader(from);
        const oar_status status = guarded([&] { of(host).machine_->restore(reader); });
        return reader.failed != OAR_OK ? reader.failed : status;
    }
    static int next_due(void *host, std::int64_t *time) noexcept {
        const auto due = of(host).timers_->next_due();
        if (due) *time = due->count();
        return due ? 1 : 0;
    }
    static oar_status expire(void *host, std::uint64_t index, std::int64_t time) noexcept {
        return guarded([&] { of(host).timers_->expire(index, std::chrono::nanoseconds(time)); });
    }
    static std::uint64_t state_hash(void *host) noexcept { return of(host).hashed_->state_hash(); }
    static oar_status load(void *host, std::uint64_t *index, oar_records *records) noexcept {
        return guarded([&] {
            *index = of(host).durable_->load([&](Bytes key, Bytes value) {
                check(oar_records_add(records, key.data(), key.size(), value.data(), value.size()));
            });
        });
    }
    static oar_status commit(void *host, std::uint64_t index, std::uint32_t flags, const oar_record *records, std::size_t count) noexcept {
        return guarded([&] { of(host).durable_->commit(index, Records(records, count), (flags & OAR_COMMIT_ALL) != 0); });
    }
    static oar_status sync(void *host, std::uint64_t index) noexcept {
        return guarded([&] { static_cast<DurableSyncer *>(of(host).durable_)->sync(index); });
    }
    static oar_status set_version(void *host, std::uint64_t active) noexcept {
        return guarded([&] { of(host).versioned_->set_version(active); });
    }
    static oar_status migrate(void *host, std::uint64_t to, const oar_entry *entry) noexcept {
        return guarded([&] { of(host).versioned_->migrate(to, Entry(*entry)); });
    }
    static oar_status set_schema(void *host, const char *const *items, std::size_t count, std::uint32_t flags) noexcept {
        return guarded([&] {
            std::optional<std::vector<std::string>> active;
            if (items != nullptr) active.emplace(items, items + count);
            of(host).typed_->set_schema(active, (flags & OAR_SCHEMA_LEGACY) != 0);
        });
    }
    static oar_status change_schema(void *host, const char *const *items, std::size_t count) noexcept {
        return guarded([&] { of(host).typed_->change_schema(std::vector<std::string>(items, items + count)); });
    }
    static oar_status admit(void *host, const void *command, std::size_t len) noexcept {
        return guarded([&] { of(host).admitter_->admit(Bytes(command, len)); });
    }
    static void destroy(void *host) noexcept { delete static_cast<Host *>(host); }

    std::shared_ptr<StateMachine> machine_;
    Timers *timers_;
    Hashed *hashed_;
    Durable *durable_;
    Versioned *versioned_;
    Typed *typed_;
    Admitter *admitter_;
    std::shared_ptr<const Declaration> declared_;
};

} // namespace oarlock

#endif
