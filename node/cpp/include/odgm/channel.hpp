// A session that can be replaced, and the requests that wait on it.
#pragma once

#include "failover.hpp"
#include "session.hpp"

namespace odgm::detail {

/// A request in flight, for which the channel moves if its node cannot serve `key`.
struct Pending {
    std::string key;
    /// Only the channel uses these.
    Instant due{};
    std::weak_ptr<Mailbox> replies;
    std::atomic<bool> is_served{false};
};

/// Any thread may use it.
class Channel {
public:
    explicit Channel(Session session) : session_(std::move(session)) {}

    Session session() const {
        check_not_forked();
        const std::lock_guard guard(mutex_);
        return session_;
    }

    /// The number of moves, each of which ends the subscriptions.
    std::uint64_t moves() const { return moves_; }

    /// From now on, the caller must call `take_overdue` regularly.
    void start_monitoring() { is_monitored_ = true; }

    /// Registers a request, which is in flight as long as the result exists. Returns null without monitoring.
    std::shared_ptr<Pending> monitor(const std::string& key, const std::shared_ptr<Mailbox>& replies) {
        check_not_forked();
        if (!is_monitored_) return nullptr;
        const std::lock_guard guard(mutex_);
        const auto& pending = pending_.emplace_back(std::make_shared<Pending>());
        pending->key = key;
        pending->due = now() + overdue;
        pending->replies = replies;
        return pending;
    }

    /// Returns the keys to check. A request that has ended unserved is checked once more.
    std::set<std::string> take_overdue() {
        std::set<std::string> keys;
        const std::lock_guard guard(mutex_);
        for (auto& pending : std::exchange(pending_, {})) {
            if (pending->is_served) continue;
            if (now() >= pending->due) {
                keys.insert(pending->key);
                pending->due = now() + node_check_interval;
                if (pending.use_count() == 1 || has_ended(*pending)) continue;
            }
            pending_.push_back(std::move(pending));
        }
        return keys;
    }

    /// Returns the former session. The requests in flight end without a reply.
    Session move_to(Session session) {
        const std::lock_guard guard(mutex_);
        for (const auto& pending : std::exchange(pending_, {})) {
            if (const auto replies = pending->replies.lock()) replies->end();
        }
        ++moves_;
        return std::exchange(session_, std::move(session));
    }

private:
    /// A watch that nobody reads keeps its requests after they have ended.
    static bool has_ended(const Pending& pending) {
        const auto replies = pending.replies.lock();
        return !replies || replies->has_ended();
    }

    mutable std::mutex mutex_;
    Session session_;
    std::vector<std::shared_ptr<Pending>> pending_;
    std::atomic<std::uint64_t> moves_{0};
    std::atomic<bool> is_monitored_{false};
};

}  // namespace odgm::detail
