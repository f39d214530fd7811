// Work queues: claims the oldest unclaimed object of a collection's partitions.
//
// A worker waits with a peek, which claims nothing, so one that leaves or dies while it waits takes no object with it.
#pragma once

#include "claim.hpp"

namespace odgm {

struct ClaimOptions {
    /// The claim expires this long after its last renewal, and another caller gets the object.
    Duration ttl = std::chrono::seconds(30);
    /// How long to wait for an object, also through outages.
    Duration wait{};
    /// The value of the object's entry `claim`.
    Value worker = "";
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
            if (is_peeking_) peek(0ms);
            const auto client = client_.with_timeout(cleanup_timeout);
            for (const auto& entry : std::exchange(unsettled_, {})) {
                const auto claimed = send(client, entry.first);
                if (claimed) claimed->send(client, "/claim", {Parameters{{"op", "delete"}}});
            }
        });
    }

    /// Returns null if there is no object in time.
    std::unique_ptr<HeldClaim> run() {
        const auto deadline = deadline_after(options_.wait);
        for (std::optional<std::uint32_t> hint;; hint = await_work(std::min(time_until(deadline), 5000ms))) {
            try {
                if (time_until(deadline) == 0ms) return claim_in_each();
                if (auto held = claim_in(hint.value_or(random_number() % waiter_.layout().partitions))) return held;
            } catch (const Error& error) {
                if (!error.retry() || time_until(deadline) == 0ms) throw;
                waiter_.sleep(std::min(poll_interval, time_until(deadline)));
            }
        }
    }

private:
    /// Interval at which the partitions are polled during an outage.
    static constexpr Duration poll_interval = 500ms;

    /// Returns a partition that has work.
    std::optional<std::uint32_t> await_work(Duration wait) {
        const auto earliest = now() + std::min(wait, poll_interval);
        is_peeking_ = true;
        const auto replies = peek(wait).wait(options_.cancel);
        if (replies.succeeded) return field<std::uint32_t>(decode_json(replies.samples.front()), "partition");
        is_peeking_ = false;
        waiter_.sleep(time_until(earliest));
        return std::nullopt;
    }

    /// Also ends the earlier peeks of this call.
    Attempt peek(Duration wait) const {
        const Request request{{{"op", "peek"}, {"wait", millis(wait)}, {"rid", rid_}}};
        return {client_.session(), client_.prefix("@cmd") + "*", request, client_.attempt_timeout() + wait};
    }

    std::unique_ptr<HeldClaim> claim_in_each() {
        while (true) {
            const auto partitions = waiter_.layout().partitions, first = random_number() % partitions;
            for (std::uint32_t offset = 0; offset < partitions; ++offset) {
                if (auto held = claim_in((first + offset) % partitions)) return held;
            }
            if (waiter_.fetch_layout().partitions == partitions) return nullptr;
        }
    }

    std::unique_ptr<HeldClaim> claim_in(std::uint32_t partition) {
        // A peek may name a partition of a newer layout.
        if (partition >= waiter_.layout().partitions) waiter_.fetch_layout();
        for (;; rid_ = random_rid()) {
            waiter_.check_cancel();
            const auto sent = unsettled_.try_emplace(partition, now()).first->second;
            const auto claimed = send(waiter_, partition);
            if (!claimed) return nullptr;
            auto item = waiter_.get(claimed->object);
            waiter_.check_cancel();
            // After a repartition, a repeat in another partition could name this very claim. Any others expire.
            unsettled_.clear();
            // A claim on an object that has changed since could not be finished.
            if (item && item->revision == claimed->revision) {
                return std::make_unique<HeldClaim>(client_, *claimed, std::move(*item), options_.ttl, sent,
                                                   options_.cancel);
            }
            // Each expiry is a failed attempt, so going on could set the whole queue aside.
            if (now() - sent >= options_.ttl && ++late_claims_ == 3) {
                invalid("a ttl of " + millis(options_.ttl) + " is too short: claims expire before they arrive");
            }
        }
    }

    std::optional<Claimed> send(const Client& client, std::uint32_t partition) {
        Request request{{{"op", "claim"}, {"ttl", millis(options_.ttl)}, {"rid", rid_}}, {options_.worker}};
        if (options_.max_attempts) request.parameters["max_attempts"] = std::to_string(*options_.max_attempts);
        if (options_.retry_delay) request.parameters["retry_delay"] = millis(*options_.retry_delay);
        const auto locate = [&] {
            if (partition >= client.layout().partitions) throw Repartitioned();
            return client.key("@cmd", partition, "");
        };
        try {
            return Claimed(client.command_at(locate, request));
        } catch (const Repartitioned&) {
            unsettled_.erase(partition);  // A claim in a partition that was removed expires.
        } catch (const Refused& error) {
            // A temporary refusal says nothing about earlier requests.
            if (!error.retry()) unsettled_.erase(partition);
            if (error.code() != "NOT_FOUND") throw;
        }
        return std::nullopt;
    }

    /// Only the requests of `waiter_` can be cancelled.
    Client client_, waiter_;
    ClaimOptions options_;
    std::string rid_ = random_rid();
    /// The partitions in which an object may be claimed for this call, with the time of the first such request.
    std::map<std::uint32_t, Instant> unsettled_;
    bool is_peeking_ = false;
    int late_claims_ = 0;
};

}  // namespace detail
}  // namespace odgm
