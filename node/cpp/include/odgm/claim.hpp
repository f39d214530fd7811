// A claimed object, and the renewals that keep it.
#pragma once

#include "lease.hpp"

namespace odgm {
namespace detail {

/// The reply to a claim.
struct Claimed {
    std::string object, incarnation;
    /// The condition of the claim's requests. Each renewal changes it.
    std::uint64_t revision = 0;
    std::uint64_t attempt = 1;

    explicit Claimed(const Message& reply) : incarnation(decode_written(reply).incarnation) {
        const auto body = decode_json(reply);
        object = field<std::string>(body, "object");
        revision = field(body, "revision", revision);
        attempt = field(body, "attempt", attempt);
    }

    Message send(const Client& client, const std::string& suffix, Request request) const {
        request.parameters["if_revision"] = std::to_string(revision);
        request.parameters["incarnation"] = incarnation;
        return client.command(object + suffix, std::move(request));
    }
};

/// The state that a claim shares with its thread.
class HeldClaim {
public:
    const Client client;
    const Item item;
    const std::uint64_t attempt;

    HeldClaim(Client sender, const Claimed& claimed, Item found, Duration ttl, Instant sent, const Cancel& cancel)
        : client(std::move(sender)),
          item(std::move(found)),
          attempt(claimed.attempt),
          claimed_(claimed),
          ttl_(ttl),
          cancel_(cancel),
          lease_(ttl, sent) {}

    ~HeldClaim() {
        if (has_ended_) return;
        best_effort([this] {
            const auto hurried = client.with_timeout(cleanup_timeout);
            if (cancel_.requested()) return end(hurried, "/claim", deletion(random_rid()));
            end(hurried, "", failure("the worker did not finish the claim"));
        });
    }

    bool is_held() const { return !is_forked() && lease_.is_running(); }

    void keep() {
        lease_.keep(client, [this](const Client& sender) { renew(sender); });
    }

    void renew(const Client& sender) {
        check_not_forked();
        const std::lock_guard guard(mutex_);
        settle(sender);
        renewal_rid_ = random_rid();
        renewal_sent_ = now();
        try {
            settle(sender);
        } catch (const Refused& error) {
            renewal_rid_.clear();
            if (is_loss(error)) lease_.lose();
            throw;
        }
    }

    void finish() { end_with_retries("", deletion(finish_rid_)); }
    void release() { end_with_retries("/claim", deletion(random_rid())); }
    void fail(const std::string& reason) { end_with_retries("", failure(reason)); }

private:
    static Request deletion(const std::string& rid) { return {Parameters{{"op", "delete"}, {"rid", rid}}}; }

    static Request failure(const std::string& reason) {
        return {Parameters{{"op", "fail"}, {"rid", random_rid()}}, {Value(reason.substr(0, 4096))}};
    }

    /// Repeats a request until a node decides, the claim has expired, or the worker is cancelled. The request is
    /// conditional, so a repeat changes nothing even if the nodes have forgotten its id.
    void end_with_retries(const std::string& suffix, const Request& request) {
        for (const auto expiry = deadline_after(ttl_);; client.sleep(retry_pause)) {
            try {
                return end(client, suffix, request);
            } catch (const Error& error) {
                const bool is_decided = !error.retry() || error.code() == "QUOTA" || error.code() == "READ_ONLY";
                if (is_decided || cancel_.requested() || now() >= expiry) throw;
            }
        }
    }

    /// Sends the renewal whose outcome is unknown, if there is one. Afterwards the revision is known.
    void settle(const Client& sender) {
        if (renewal_rid_.empty()) return;
        const auto reply = claimed_.send(sender, "/claim", lease_.renewal({{"rid", renewal_rid_}}));
        claimed_.revision = decode_written(reply).revision;
        renewal_rid_.clear();
        lease_.renewed(renewal_sent_);
    }

    void end(const Client& sender, const std::string& suffix, Request request) {
        check_not_forked();
        lease_.end();
        const std::lock_guard guard(mutex_);
        has_ended_ = true;
        settle(sender);
        claimed_.send(sender, suffix, std::move(request));
    }

    std::mutex mutex_;
    Claimed claimed_;
    const Duration ttl_;
    const Cancel cancel_;
    std::string renewal_rid_;
    Instant renewal_sent_{};
    const std::string finish_rid_ = random_rid();
    bool has_ended_ = false;
    Lease lease_;
};

}  // namespace detail

/// A claimed object. Its requests throw `CONFLICT` if the claim has expired or the object was changed.
///
/// If it is destroyed without `finish`, `fail` or `release`, the attempt has failed, unless its `cancel` was requested.
/// During an outage, these three calls retry for the time to live. Any thread may use it.
class Claim {
public:
    const Item& item() const { return held_->item; }
    /// One more than the number of claims on this object that failed or expired.
    std::uint64_t attempt() const { return held_->attempt; }
    /// False once the claim has ended or a renewal was refused, and while no renewal has succeeded in time.
    bool held() const { return held_ && held_->is_held(); }

    /// Restarts the time to live now, and thereby checks that the claim is still held.
    void renew() { held_->renew(held_->client); }
    /// Deletes the object. This succeeds for one of its claims. After `OutcomeUnknown`, call it again within 45 s.
    void finish() { held_->finish(); }
    /// Reports that the attempt failed. The object returns after a delay, or is set aside.
    void fail(const std::string& reason = "") { held_->fail(reason); }
    /// Returns the object to its place in the queue at once. This does not count as an attempt.
    void release() { held_->release(); }

private:
    friend class Collection;
    explicit Claim(std::unique_ptr<detail::HeldClaim> claim) : held_(claim.release()) {}

    detail::ProcessOwned<detail::HeldClaim> held_;
};

}  // namespace odgm
