// Acquires a lock in turn.
#pragma once

#include "grant.hpp"

namespace odgm {

struct LockOptions {
    /// The lock expires this long after its last renewal, for example because the program has died.
    Duration ttl = std::chrono::seconds(10);
    /// After this time, the call leaves the queue and throws `LOCKED`.
    Duration wait = unlimited;
    /// The value of the lock while it is held, by default `HOST:PID`.
    Value holder = detail::this_process();
    Cancel cancel{};
};

/// A held lock, which a thread renews and the destructor releases. Any thread may use it.
class [[nodiscard]] Lock {
public:
    /// The fencing token. It is greater than that of every earlier holder.
    std::uint64_t token() const { return grant_->token; }
    /// The incarnation of the collection that the token belongs to.
    const std::string& incarnation() const { return grant_->incarnation; }

    /// Turns false for good when a renewal is refused, or none succeeds in time; a tenth of the ttl then remains.
    bool held() const { return grant_ && grant_->is_held(); }

    /// Waits until the lock is no longer held, and returns false if `timeout` passes first.
    bool wait_lost(Duration timeout = unlimited) const {
        for (const auto deadline = detail::deadline_after(timeout); held() && detail::now() < deadline;) {
            std::this_thread::sleep_for(std::min<detail::Instant>(deadline - detail::now(), detail::recheck_interval));
        }
        return !held();
    }

    /// Returns false if the lock was lost or released before. During an outage, retries for the time to live.
    bool release() { return grant_ && grant_->release(); }

private:
    friend class Collection;
    explicit Lock(std::unique_ptr<detail::Grant> grant) : grant_(grant.release()) { grant_->keep(); }

    detail::ProcessOwned<detail::Grant> grant_;
};

namespace detail {

/// A caller that wants a lock. Unless it gets the lock, it leaves the queue when it is destroyed.
class Contender {
public:
    Contender(Client client, std::string name, LockOptions options)
        : client_(std::move(client)), name_(std::move(name)), options_(std::move(options)) {
        check_name(name_);
        check_ttl(options_.ttl);
    }

    Contender(const Contender&) = delete;
    Contender& operator=(const Contender&) = delete;

    ~Contender() {
        if (may_be_queued_) best_effort([this] { Ending(options_.ttl, withdrawal()).hurry(client_); });
    }

    std::unique_ptr<Grant> acquire() {
        const auto client = client_.with_cancel(options_.cancel);
        const auto deadline = deadline_after(options_.wait);
        client.check_cancel();
        while (late_grants_ <= 5) {
            const auto sent = now();
            const auto reply = wait_once(client, deadline);
            client.check_cancel();
            if (reply && now() - sent < options_.ttl / 2) {
                may_be_queued_ = false;
                return std::make_unique<Grant>(client_, name_, *reply, options_.ttl, sent, options_.cancel);
            }
            // The time of a late grant is unknown. A repeat renews the lock.
            if (reply) ++late_grants_;
        }
        invalid("a ttl of " + millis(options_.ttl) + " is too short: each request takes more than half of it");
    }

private:
    /// Returns the reply that grants the lock, or nothing if the request should be repeated.
    std::optional<Message> wait_once(const Client& client, Instant deadline) {
        // A caller that dies keeps its place this much longer. The last request does not wait.
        const auto wait = std::min(std::clamp(options_.ttl / 3, 250ms, 5000ms), time_until(deadline));
        const bool is_repeat = std::exchange(may_be_queued_, true);
        try {
            return client.command(name_, request(wait), wait);
        } catch (const OutcomeUnknown& error) {
            if (!error.retry() || now() >= deadline) throw;
            client.sleep(retry_pause);
        } catch (const Refused& error) {
            const bool is_locked = error.code() == "LOCKED";
            if (error.code() == "CONFLICT") {
                rid_ = random_rid();  // The lock was granted and has expired, but the reply was lost.
                return std::nullopt;
            }
            if (wait == 0ms || !error.retry() || !(is_repeat || is_locked || error.code() == "NOT_LEADER")) {
                may_be_queued_ = is_repeat && !is_locked;
                throw;
            }
            if (!is_locked) client.sleep(retry_pause);
        }
        late_grants_ = 0;
        return std::nullopt;
    }

    Request request(Duration wait) const {
        const Parameters parameters{
            {"op", "lock"}, {"ttl", millis(options_.ttl)}, {"wait", millis(wait)}, {"rid", rid_}};
        return {parameters, {options_.holder}};
    }

    /// A request without a wait gives up the place, or reports a grant, which is then released.
    Ending::Send withdrawal() const {
        return [name = name_, last = request(0ms)](const Client& client) {
            lock_release(name, lock_condition(client.command(name, last)))(client);
        };
    }

    Client client_;
    std::string name_;
    LockOptions options_;
    std::string rid_ = random_rid();
    bool may_be_queued_ = false;
    /// Number of consecutive grants that arrived too late to be used.
    int late_grants_ = 0;
};

}  // namespace detail
}  // namespace odgm
