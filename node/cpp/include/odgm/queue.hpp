// Work queues: claims the oldest unclaimed object of a collection's partitions.
//
// A worker waits with a peek, which claims nothing, so one that leaves or dies while it waits takes no object with it.
// It claims only where a peek has answered, so that an unavailable partition does not delay the others.
#pragma once

#include "claim.hpp"

namespace odgm {

struct ClaimOptions {
    /// The claim expires this long after its last renewal, and another caller gets the object.
    Duration ttl = std::chrono::seconds(30);
    /// How long to wait for an object, also through outages.
    Duration wait{};
    /// The value of the object's entry `claim`, by default `HOST:PID`.
    Value worker = detail::this_process();
    /// The object is set aside once this many attempts have failed or expired.
    std::optional<std::uint32_t> max_attempts{};
    /// The delay after the first failed attempt, by default 1 s. It doubles eight times.
    std::optional<Duration> retry_delay{};
    /// Whether a thread renews the claim. Without it, the claim of a worker that hangs expires too.
    bool renew = true;
    Cancel cancel{};
};

/// An object that was set aside.
struct Failure {
    std::string key;
    std::uint64_t attempts = 0;
    std::string reason{};
};

namespace detail {

/// Decodes the entry `claim.failed`, which a user may also have written.
inline Failure decode_failure(const Item& item) {
    try {
        const auto body = Json::parse(item.value, nullptr, false);
        return {object_of(item.key), field<std::uint64_t>(body, "attempts"), field<std::string>(body, "reason")};
    } catch (const Error&) {
        return {object_of(item.key)};
    }
}

/// One call of `claim`. All its requests share an id, so a claim whose reply was lost is found again.
class Search {
public:
    Search(const Client& client, const ClaimOptions& options)
        : client_(client), waiter_(client.with_cancel(options.cancel)), options_(options) {
        check_ttl(options.ttl);
    }

    Search(const Search&) = delete;
    Search& operator=(const Search&) = delete;

    /// Releases what may have been claimed for this call.
    ~Search() {
        best_effort([this] {
            if (is_peeking_) peek("*", 0ms);
            for (const auto& ending : settle("")) ending.hurry(client_);
        });
    }

    /// Returns null if there is no object in time.
    std::unique_ptr<HeldClaim> run() {
        while (true) {
            try {
                const bool is_last = left() == 0ms;
                if (auto held = is_last || next_ == Next::all ? claim_in_each(is_last) : claim_in_one()) return held;
                if (is_last) return nullptr;
                await_work(std::min(left(), 5000ms));
            } catch (const Error& error) {
                if (!error.retry() || left() == 0ms) throw;
                if (std::exchange(next_, Next::all) == Next::all) waiter_.sleep(std::min(poll_interval, left()));
            }
        }
    }

private:
    /// Where to claim next. `blind` is any partition without a peek, to learn why none has answered.
    enum class Next { any, blind, hinted, all };

    /// Interval at which the partitions are polled during an outage.
    static constexpr Duration poll_interval = 500ms;

    Duration left() const { return time_until(deadline_); }

    void await_work(Duration wait) {
        const auto earliest = now() + std::min(wait, poll_interval);
        is_peeking_ = true;
        const auto replies = peek("*", wait).wait(options_.cancel);
        if (replies.succeeded) {
            next_ = Next::hinted;
            hint_ = field<std::uint32_t>(decode_json(replies.samples.front()), "partition");
            return;
        }
        next_ = replies.refusal ? Next::any : Next::blind;
        is_peeking_ = false;
        waiter_.sleep(time_until(earliest));
    }

    /// Also ends the earlier peeks of this call there.
    Attempt peek(const std::string& partition, Duration wait) const {
        const Request request{{{"op", "peek"}, {"wait", millis(wait)}, {"rid", rid_}}};
        return {client_.channel(), client_.prefix("@cmd") + partition, request, client_.attempt_timeout() + wait};
    }

    /// The only partition is not asked, because waiting for it delays no other.
    bool is_silent(std::uint32_t partition, std::uint32_t partitions) const {
        return partitions > 1 && !peek(std::to_string(partition), 0ms).wait(options_.cancel).has_answered();
    }

    std::unique_ptr<HeldClaim> claim_in_one() {
        const auto partitions = waiter_.layout(5s).partitions;
        const auto partition = next_ == Next::hinted ? hint_ : random_number() % partitions;
        return next_ == Next::any && is_silent(partition, partitions) ? nullptr : claim_in(partition);
    }

    /// Only the last round waits for silent partitions, because it must not report them as empty.
    std::unique_ptr<HeldClaim> claim_in_each(bool is_last) {
        while (true) {
            const auto partitions = waiter_.layout().partitions, first = random_number() % partitions;
            std::vector<std::uint32_t> silent;
            std::exception_ptr failure;
            for (std::uint32_t offset = 0; offset < partitions; ++offset) {
                const auto partition = (first + offset) % partitions;
                try {
                    if (!is_silent(partition, partitions)) {
                        if (auto held = claim_in(partition)) return held;
                    } else if (is_last) {
                        silent.push_back(partition);
                    }
                } catch (const Error& error) {
                    if (!error.retry()) throw;
                    failure = std::current_exception();
                }
            }
            if (failure) std::rethrow_exception(failure);
            for (const auto partition : silent) {
                if (auto held = claim_in(partition)) return held;
            }
            if (waiter_.fetch_layout().partitions == partitions) return nullptr;
        }
    }

    std::unique_ptr<HeldClaim> claim_in(std::uint32_t partition) {
        // A peek may name a partition of a newer layout.
        if (partition >= waiter_.layout().partitions) waiter_.fetch_layout();
        for (;; rid_ = random_rid()) {
            waiter_.check_cancel();
            const auto claimed = send_recorded(partition);
            if (!claimed) return nullptr;
            auto item = waiter_.get(claimed->object);
            const bool is_current = item && claimed->is_current(waiter_, item->revision, options_.ttl);
            waiter_.check_cancel();
            const auto sent = unsettled_.extract(partition).mapped();
            for (const auto& ending : settle(claimed->object)) ending.continue_in_background(client_);
            if (is_current) {
                auto held = std::make_unique<HeldClaim>(client_, claimed, std::move(*item), options_.ttl, sent,
                                                        options_.cancel);
                // After an outage, the time of the grant is unknown.
                if (now() - sent >= options_.ttl / 3) best_effort([&] { held->renew(waiter_); });
                return held;
            }
            // Each expiry is a failed attempt, so going on could set the whole queue aside.
            if (now() - sent >= options_.ttl && ++late_claims_ == 3) {
                invalid("a ttl of " + millis(options_.ttl) + " is too short: claims expire before they arrive");
            }
        }
    }

    /// Like `send`, but leaves the partition in `unsettled_` if an object may be claimed there.
    std::shared_ptr<Claimed> send_recorded(std::uint32_t partition) {
        const bool is_repeat = !unsettled_.try_emplace(partition, now()).second;
        try {
            auto claimed = send(waiter_, partition, request());
            if (!claimed) unsettled_.erase(partition);
            return claimed;
        } catch (const Refused& error) {
            // A temporary refusal says nothing about earlier requests.
            if (!(is_repeat && error.retry())) unsettled_.erase(partition);
            throw;
        }
    }

    /// Returns the requests that release what else may have been claimed for this call.
    std::vector<Ending> settle(const std::string& kept) {
        std::vector<Ending> endings;
        for (const auto& entry : std::exchange(unsettled_, {})) {
            endings.emplace_back(options_.ttl,
                                 [partition = entry.first, claim = request(), kept](const Client& client) {
                                     const auto claimed = send(client, partition, claim);
                                     // After a repartition, a repeat in another partition can name the claim that is
                                     // kept.
                                     if (claimed && claimed->object != kept) claimed->release(client);
                                 });
        }
        return endings;
    }

    Request request() const {
        Request claim{{{"op", "claim"}, {"ttl", millis(options_.ttl)}, {"rid", rid_}}, {options_.worker}};
        if (options_.max_attempts) claim.parameters["max_attempts"] = std::to_string(*options_.max_attempts);
        if (options_.retry_delay) claim.parameters["retry_delay"] = millis(*options_.retry_delay);
        return claim;
    }

    static std::shared_ptr<Claimed> send(const Client& client, std::uint32_t partition, const Request& claim) {
        const auto locate = [&] {
            if (partition >= client.layout().partitions) throw Repartitioned();
            return client.key("@cmd", partition, "");
        };
        try {
            return std::make_shared<Claimed>(client.command_at(locate, claim));
        } catch (const Repartitioned&) {
            return nullptr;  // A claim in a partition that was removed expires.
        } catch (const Refused& error) {
            if (error.code() != "NOT_FOUND") throw;
            return nullptr;
        }
    }

    /// Only the requests of `waiter_` can be cancelled.
    Client client_, waiter_;
    ClaimOptions options_;
    Instant deadline_ = deadline_after(options_.wait);
    Next next_ = Next::any;
    std::uint32_t hint_ = 0;
    std::string rid_ = random_rid();
    /// The partitions in which an object may be claimed for this call, with the time of the first such request.
    std::map<std::uint32_t, Instant> unsettled_;
    bool is_peeking_ = false;
    int late_claims_ = 0;
};

}  // namespace detail
}  // namespace odgm
