/* State machines in C++, and the functions through which the library calls them. */
#ifndef OARLOCK_MACHINE_HPP
#define OARLOCK_MACHINE_HPP

#include <oarlock/basics.hpp>

#include <cstddef>
#include <cstdint>
#include <functional>
#include <optional>

namespace oarlock {

/* A committed command. */
struct Entry {
    explicit Entry(const oar_entry &e) noexcept : index(e.index), term(e.term), time(e.time), command(e.command, e.command_len) {}

    std::uint64_t index;           /* the position in the log; it increases, but not always by 1 */
    std::uint64_t term;            /* of the leader that received the command */
    std::chrono::nanoseconds time; /* cluster time, which never decreases: the only clock a state machine may use */
    Bytes command;                 /* valid until apply returns. It may be invalid or empty */
};

/* Receives a snapshot. */
class Writer {
  public:
    explicit Writer(oar_writer *writer) noexcept : writer_(writer) {}
    void write(Bytes bytes) { check(failed = oar_writer_write(writer_, bytes.data(), bytes.size())); }

    oar_status failed = OAR_OK;

  private:
    oar_writer *writer_;
};

/* Returns a snapshot. */
class Reader {
  public:
    explicit Reader(oar_reader *reader) noexcept : reader_(reader) {}
    /* Reads up to `size` bytes, and returns their number, which is smaller only at the end of the snapshot. */
    std::size_t read(void *buffer, std::size_t size) {
        std::size_t got = 0;
        check(failed = oar_reader_read(reader_, buffer, size, &got));
        return got;
    }
    /* Returns everything that was not read yet. */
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

/* Writes a captured state. */
using Snapshot = std::function<void(Writer &)>;

/* The application.
 *
 * All servers must get the same state and the same results from the same commands. So the state must depend only on the
 * commands: use no clock except Entry::time, no random numbers, no addresses, no environment, and no order of an
 * unordered container.
 *
 * It starts empty each time its server starts, and the log is executed again. If yours keeps its state in a file or a
 * database, it must also derive from Durable.
 *
 * Its functions are called one at a time, on a thread of the library that may change. Only a Snapshot runs on another
 * thread while commands are executed. In all of them, functions that wait for the library fail with
 * OAR_ERR_WOULD_DEADLOCK. */
class StateMachine {
  public:
    virtual ~StateMachine() = default;

    /* Executes a command, and returns its result. Refuse an invalid command with a result. After an exception the
     * replica stops, because no entry may be skipped. */
    virtual std::string apply(const Entry &entry) = 0;

    /* Reads from the state, and must not change it. The caller receives the text of an exception, with OAR_ERR_QUERY. */
    virtual std::string query(Bytes query) = 0;

    /* Captures the current state, in a function that writes it later on another thread. Commands wait until snapshot
     * returns, so it must be quick. Copy the state into the function: `return [copy = state](Writer &to) { ... };`.
     * After an exception the server tries again later. */
    virtual Snapshot snapshot() = 0;

    /* Replaces the state by that of a snapshot. Read it to its end. After an exception the replica stops. */
    virtual void restore(Reader &reader) = 0;
};

/* ---- Optional parts: derive your state machine from these, too ---------------------------------------------------- */

/* Timers that run by cluster time. Both functions depend only on the state. */
class Timers {
  public:
    virtual ~Timers() = default;
    /* The time of the next timer. */
    virtual std::optional<std::chrono::nanoseconds> next_due() const noexcept = 0;
    /* Executes what is due at `time`. Afterwards, next_due must return a later time. */
    virtual void expire(std::uint64_t index, std::chrono::nanoseconds time) = 0;
};

/* A hash of the state. Servers that have executed the same entries must return the same one. */
class Hashed {
  public:
    virtual ~Hashed() = default;
    virtual std::uint64_t state_hash() const noexcept = 0;
};

/* query may run on several threads, at the same time as apply. */
struct ConcurrentQueries {};

/* A command may have another result when the same program executes it again after a restart. */
struct ResultsVary {};

/* A key and a value that the library keeps in the storage of a state machine. */
struct Record {
    explicit Record(const oar_record &r) noexcept : key(r.key, r.key_len) {
        if (r.value != nullptr) value = Bytes(r.value, r.value_len);
    }
    Bytes key;
    std::optional<Bytes> value; /* without a value: delete the key */
};

/* The records of a commit: `for (const oarlock::Record &r : records)`. */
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

/* A state machine with its own storage, such as SQLite, RocksDB or a file. After a restart it continues with the stored
 * state. After a crash the storage may have the state of an earlier commit, but never a part of one. After an exception
 * the replica stops. */
class Durable {
  public:
    virtual ~Durable() = default;
    /* The first call after a start. Passes all stored records to `add`, and returns the index of the last commit (0: the
     * storage is new). */
    virtual std::uint64_t load(const std::function<void(Bytes key, Bytes value)> &add) = 0;
    /* Stores all changes since the last commit, `index` and the records in one transaction. If `all` is set, the records
     * replace those that were stored. */
    virtual void commit(std::uint64_t index, const Records &records, bool all) = 0;
};

/* A std::unique_ptr or std::shared_ptr of a state machine. */
class Machine {
  public:
    template <class M> Machine(std::shared_ptr<M> machine) : pointer(std::move(machine)) {
        static_assert(found<Timers, M> && found<Hashed, M> && found<Durable, M> && found<ConcurrentQueries, M> && found<ResultsVary, M>,
                      "derive publicly from each part of a state machine: class Mine : public StateMachine, public Durable");
        if (pointer == nullptr) throw std::invalid_argument("oarlock: the state machine is null");
    }
    template <class M> Machine(std::unique_ptr<M> machine) : Machine(std::shared_ptr<M>(std::move(machine))) {}

    std::shared_ptr<StateMachine> pointer;

  private:
    template <class Part, class M> static constexpr bool found = std::is_base_of_v<Part, M> == std::is_convertible_v<M *, Part *>;
};

/* ---- How the library calls them ------------------------------------------------------------------------------------ */

/* A state machine with its optional parts, as the user_data of its callbacks. */
class Host {
  public:
    explicit Host(Machine machine)
        : machine_(std::move(machine.pointer)), timers_(dynamic_cast<Timers *>(machine_.get())),
          hashed_(dynamic_cast<Hashed *>(machine_.get())), durable_(dynamic_cast<Durable *>(machine_.get())) {}

    /* The callbacks that this state machine has. */
    Defaults<oar_state_machine> callbacks() const {
        Defaults<oar_state_machine> m;
        if (dynamic_cast<ConcurrentQueries *>(machine_.get()) != nullptr) m.flags |= OAR_MACHINE_CONCURRENT_QUERIES;
        if (dynamic_cast<ResultsVary *>(machine_.get()) != nullptr) m.flags |= OAR_MACHINE_RESULTS_VARY;
        m.apply = apply, m.query = query, m.restore = restore;
        m.snapshot_prepare = prepare, m.snapshot_write = write, m.snapshot_release = release;
        if (timers_ != nullptr) m.next_due = next_due, m.expire = expire;
        if (hashed_ != nullptr) m.state_hash = state_hash;
        if (durable_ != nullptr) m.load = load, m.commit = commit;
        m.destroy = destroy;
        return m;
    }

    /* Runs code of the application. An exception becomes a failure with its text. */
    template <class F> static oar_status guarded(F &&run) noexcept {
        try {
            run();
            return OAR_OK;
        } catch (const std::exception &e) {
            return oar_fail(e.what());
        } catch (...) {
            return oar_fail("an exception that is not a std::exception");
        }
    }

  private:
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
        return guarded([&] {
            const std::string text = of(host).machine_->query(Bytes(query, len));
            check(oar_buf_append(answer, text.data(), text.size()));
        });
    }
    static oar_status prepare(void *host, void **snapshot) noexcept {
        return guarded([&] {
            auto captured = std::make_unique<Snapshot>(of(host).machine_->snapshot());
            if (*captured == nullptr) throw std::logic_error("snapshot has returned an empty function");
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
    static void destroy(void *host) noexcept { delete static_cast<Host *>(host); }

    std::shared_ptr<StateMachine> machine_;
    Timers *timers_;
    Hashed *hashed_;
    Durable *durable_;
};

} // namespace oarlock

#endif
