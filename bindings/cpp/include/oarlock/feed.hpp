/* The feed: a range over the commands that a group has executed. See docs/build/feed.md. */
#ifndef OARLOCK_FEED_HPP
#define OARLOCK_FEED_HPP

#include <oarlock/machine.hpp>

#include <algorithm>

namespace oarlock {

/* Where a feed starts. See oar_feed_options for the fields. */
struct FeedOptions {
    std::uint64_t from = 0;  /* the first index, or OAR_FEED_NOW */
    std::uint64_t chain = 0; /* FeedItem::chain of the item before `from`, or 0 */
    bool snapshots = false;  /* see OAR_FEED_WITH_SNAPSHOTS */
    std::uint64_t group = 0; /* must be 0 for a client */
    bool undone = false;     /* see OAR_FEED_WITH_UNDONE */
};

namespace detail {
inline std::uint32_t flags_of(const FeedOptions &o) noexcept {
    return (o.snapshots ? OAR_FEED_WITH_SNAPSHOTS : 0u) | (o.undone ? OAR_FEED_WITH_UNDONE : 0u);
}
} // namespace detail

/* One item of a feed. It is valid until the feed moves to the next item. */
struct FeedItem {
    explicit FeedItem(const oar_feed_item &i) noexcept
        : kind(i.kind), index(i.index), term(i.term), time(i.time), data(i.data, i.data_len), chain(i.chain),
          refused((i.flags & OAR_COMMAND_REFUSED) != 0), undone((i.flags & OAR_COMMAND_UNDONE) != 0) {}

    std::uint32_t kind; /* an OAR_ITEM_ value */
    std::uint64_t index, term;
    std::chrono::nanoseconds time;
    Bytes data; /* the command, or a piece of a snapshot */
    std::uint64_t chain;
    bool refused, undone; /* see OAR_COMMAND_REFUSED and OAR_COMMAND_UNDONE */
};

/* The Error with the status OAR_ERR_FEED_GONE: the log no longer reaches back to the feed's position. */
class FeedGone : public Error {
  public:
    FeedGone(const Error &error, std::uint64_t first_index) : Error(error), first(first_index) {}
    std::uint64_t first; /* the first index that is still available */
};

/* An input range that waits for further items: `for (const oarlock::FeedItem &item : client.feed({next}))`. The loop
 * ends when the feed, or its server or client, is closed. Any other failure is thrown. One thread at a time may read. */
class Feed {
  public:
    struct sentinel {};
    class iterator {
      public:
        using iterator_category = std::input_iterator_tag;
        using value_type = FeedItem;
        using difference_type = std::ptrdiff_t;
        using pointer = const FeedItem *;
        using reference = const FeedItem &;

        explicit iterator(Feed &feed) : feed_(&feed) { ++*this; }
        reference operator*() const noexcept { return *item_; }
        pointer operator->() const noexcept { return &*item_; }
        iterator &operator++() {
            const oar_status status = feed_->advance(forever, item_);
            if (status != OAR_ERR_CLOSED) feed_->check_status(status);
            return *this;
        }
        void operator++(int) { ++*this; }
        bool operator==(sentinel) const noexcept { return !item_; }
        bool operator!=(sentinel) const noexcept { return item_.has_value(); }

      private:
        Feed *feed_;
        std::optional<FeedItem> item_;
    };

    /* Takes ownership of a feed that was opened through the C API. */
    explicit Feed(oar_feed *feed) noexcept : feed_(feed) {}

    iterator begin() { return iterator(*this); }
    sentinel end() const noexcept { return {}; }

    /* Returns the next item, or std::nullopt if none arrives in time. Throws OAR_ERR_CLOSED after a close. */
    std::optional<FeedItem> next(Timeout timeout = forever) {
        std::optional<FeedItem> item;
        const oar_status status = advance(timeout, item);
        if (status != OAR_ERR_TIMEOUT) check_status(status);
        return item;
    }
    /* Returns a descriptor for an event loop. When it is readable, call next(Timeout::zero()) until it returns
     * std::nullopt. See oar_feed_fd. */
    int fd() const {
        int descriptor = -1;
        check(oar_feed_fd(handle(), &descriptor));
        return descriptor;
    }
    /* Ends the feed after the batch that is being read. Any thread may call it. */
    void close() { check(oar_feed_close(handle())); }

    oar_feed *handle() const noexcept { return feed_.get(); }

  private:
    oar_status advance(Timeout timeout, std::optional<FeedItem> &item) {
        item.reset();
        while (taken_ == batch_.count) { /* a batch may be empty */
            const auto began = std::chrono::steady_clock::now();
            taken_ = 0;
            if (const oar_status status = oar_feed_next(handle(), timeout.count(), &batch_); status != OAR_OK) return status;
            if (timeout != forever) timeout -= std::min<Timeout>(timeout, std::chrono::steady_clock::now() - began);
        }
        item.emplace(batch_.items[taken_++]);
        return OAR_OK;
    }
    void check_status(oar_status status) const try {
        check(status);
    } catch (const Error &e) {
        if (status == OAR_ERR_FEED_GONE) throw FeedGone(e, batch_.first);
        throw;
    }

    Handle<oar_feed, oar_feed_free> feed_;
    Defaults<oar_feed_batch> batch_;
    std::size_t taken_ = 0;
};

} // namespace oarlock

#endif
