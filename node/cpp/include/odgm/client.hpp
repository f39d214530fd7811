// Routes a request to its partition, and retries it until its outcome is known.
#pragma once

#include <functional>

#include "attempt.hpp"
#include "layout.hpp"
#include "options.hpp"
#include "permissions.hpp"
#include "retry.hpp"
#include "threads.hpp"

namespace odgm::detail {

inline constexpr Duration lookup_timeout = 1s;

inline Refusal repartitioning() { return {"BUSY", "the collection is switching to new partitions", true}; }

/// What the collections of a grid share.
struct Connection {
    Connection(Session open, GridOptions given, ProcessOwned<Threads> running)
        : channel(std::move(open)), options(std::move(given)), threads(std::move(running)) {}

    /// With the first wait of an `Ending`, this outlasts an election and a move.
    ~Connection() {
        const auto deadline = deadline_after(3s);
        while (!is_forked() && endings > 0 && now() < deadline) std::this_thread::sleep_for(5ms);
    }

    Channel channel;
    const GridOptions options;
    Permissions permissions;
    std::mutex layouts_mutex;
    std::map<std::string, Layout> layouts;
    /// Whether a cleanup has got no reply, and no request of a lock or a claim has succeeded since.
    std::atomic<bool> is_in_outage{false};
    /// The number of cleanups that run in the background.
    std::atomic<int> endings{0};
    /// They use the other members, so they end first.
    ProcessOwned<Threads> threads;
};

/// Sends the requests of one collection, with one timeout and one `Cancel`. Any thread may use it.
class Client {
public:
    /// Returns the key of a request, which changes with the layout.
    using Locate = std::function<std::string()>;

    Client(std::shared_ptr<Connection> connection, std::string collection)
        : connection_(std::move(connection)),
          collection_(std::move(collection)),
          timeout_(connection_->options.timeout) {}

    Client with_cancel(const Cancel& cancel) const {
        auto client = *this;
        client.cancel_ = cancel;
        return client;
    }

    Client with_timeout(Duration timeout) const {
        auto client = *this;
        client.timeout_ = std::max(timeout, 1ms);
        return client;
    }

    /// Runs `work` in a thread, with a client that does not keep the connection open and is cancelled when it closes.
    void in_background(const std::function<void(const Client&)>& work) const {
        auto& threads = *connection_->threads;
        const Client borrowing(std::shared_ptr<Connection>(std::shared_ptr<void>(), connection_.get()), collection_);
        ++connection_->endings;
        threads.start([work, client = borrowing.with_cancel(threads.stopped())] {
            best_effort([&] { work(client); });
            --client.connection_->endings;
        });
    }

    const std::string& collection() const { return collection_; }
    Channel& channel() const { return connection_->channel; }
    Session session() const { return channel().session(); }
    std::atomic<bool>& is_in_outage() const { return connection_->is_in_outage; }
    const Cancel& cancel() const { return cancel_; }
    Duration timeout() const { return timeout_; }
    Duration attempt_timeout() const { return std::min(connection_->options.attempt_timeout, timeout_); }
    void sleep(Duration pause) const { Signal().wait_until(deadline_after(pause), cancel_); }

    void check_cancel() const {
        if (cancel_.requested()) throw Cancelled();
    }

    /// Returns the part of a key before the partition. `plane` is `@cmd`, `@ev`, or empty for reads.
    std::string prefix(const std::string& plane) const {
        return connection_->options.root + "/" + (plane.empty() ? "" : plane + "/") + collection_ + "/";
    }

    std::string key(const std::string& plane, std::uint32_t partition, const std::string& path) const {
        return prefix(plane) + std::to_string(partition) + (path.empty() ? "" : "/" + path);
    }

    std::string meta_key() const { return connection_->options.root + "/@meta/" + collection_; }

    /// Fetches the layout on first use, and when it is older than `max_age`.
    Layout layout(Duration max_age = unlimited) const {
        check_not_forked();  // A thread of the parent may have held the mutex.
        std::unique_lock guard(connection_->layouts_mutex);
        const auto known = connection_->layouts.find(collection_);
        const bool is_known = known != connection_->layouts.end();
        if (is_known && std::chrono::floor<Duration>(now() - known->second.fetched) < max_age) return known->second;
        guard.unlock();
        return fetch_layout();
    }

    Layout fetch_layout() const {
        check_not_forked();
        return remember(ask([this] { return meta_key(); }, {}, timeout_, attempt_timeout()));
    }

    /// Throws `FORBIDDEN` unless the action is allowed. Asks the node on first use, and again before refusing.
    void check_permission(const std::string& action, const std::string& target) const {
        if (connection_->permissions.is_fetched() && !connection_->permissions.refusal(action, target)) return;
        if (const auto refusal = recheck_permission(action, target, timeout_)) throw_refusal(*refusal);
    }

    std::optional<Refusal> recheck_permission(const std::string& action, const std::string& target,
                                              Duration left) const {
        connection_->permissions.fetch(session(), connection_->options.root, std::min(left, lookup_timeout), cancel_);
        return connection_->permissions.refusal(action, target);
    }

    std::optional<Item> get(const std::string& path) const {
        auto reply = read(path);
        return reply ? std::optional(decode_item(std::move(*reply), prefix(""))) : std::nullopt;
    }

    std::optional<Message> read(const std::string& path) const {
        try {
            auto replies = ask([&] { return key("", layout().owner(path), path); }, {}, timeout_, attempt_timeout());
            return std::move(replies.samples.front());
        } catch (const Refused& error) {
            if (error.code() == "NOT_FOUND") return std::nullopt;
            throw;
        }
    }

    /// Sends a command on an object or an entry. `wait` is how long the node may hold it.
    Message command(const std::string& path, Request request, Duration wait = 0ms) const {
        return command_at([&] { return key("@cmd", layout().owner(path), path); }, std::move(request), wait);
    }

    /// Sends a command with one request id for all attempts.
    Message command_at(const Locate& locate, Request request, Duration wait = 0ms) const {
        if (request.body.value && !is_text(request.body.value->encoding, 255)) {
            invalid("encoding must be 1 to 255 bytes of text");
        }
        if (request.rid().empty()) request.parameters["rid"] = random_rid();
        // A busy node then skips an attempt that the client no longer waits for.
        request.parameters["timeout"] = millis(attempt_timeout());
        // A retry that arrives after the window would run again.
        const auto limit = std::min(timeout_ + wait, layout().rid_window * 3 / 4);
        return std::move(ask(locate, request, limit, attempt_timeout() + wait).samples.front());
    }

    /// Returns the replies to the attempt that succeeded.
    Replies ask(const Locate& locate, const Request& request, Duration limit, Duration attempt_limit) const {
        check_cancel();
        auto target = locate();
        check_permission("query", target);
        Retry retry(target, request.rid());
        for (const auto deadline = deadline_after(limit);; target = locate()) {
            const auto left = std::min(attempt_limit, time_until(deadline));
            auto replies = Attempt(channel(), target, request, left).wait(cancel_);
            if (replies.succeeded && (!request.is_page() || replies.end.partitions == layout().partitions)) {
                return replies;
            }
            if (replies.succeeded || replies.is_refused("WRONG_PARTITION")) {
                replies.refusal = refresh(deadline).value_or(repartitioning());
            } else if (!replies.refusal) {
                retry.unanswered();
                replies.refusal = explain_silence(target, deadline);
            }
            sleep(retry.after(replies.refusal, time_until(deadline)));
            // The machine may have been suspended.
            if (now() >= deadline) retry.give_up();
        }
    }

private:
    Layout remember(const Replies& meta) const {
        Layout fetched(decode_json(meta.samples.front()));
        const std::lock_guard guard(connection_->layouts_mutex);
        connection_->layouts.insert_or_assign(collection_, fetched);
        return fetched;
    }

    /// Makes one attempt to update the layout. Returns a refusal if the collection is gone.
    std::optional<Refusal> refresh(Instant deadline) const {
        const auto left = std::min(time_until(deadline), lookup_timeout);
        const auto meta = Attempt(channel(), meta_key(), {}, left).wait(cancel_);
        if (meta.succeeded) remember(meta);
        return meta.is_refused("NO_COLLECTION") ? meta.refusal : std::nullopt;
    }

    std::optional<Refusal> explain_silence(const std::string& target, Instant deadline) const {
        if (time_until(deadline) == 0ms) return std::nullopt;
        const auto forbidden = recheck_permission("query", target, time_until(deadline));
        return forbidden ? forbidden : refresh(deadline);
    }

    std::shared_ptr<Connection> connection_;
    std::string collection_;
    Duration timeout_;
    Cancel cancel_;
};

/// Thrown by a `Client::Locate` whose request applies only to an earlier layout. It never leaves the library.
struct Repartitioned : std::exception {};

}  // namespace odgm::detail
