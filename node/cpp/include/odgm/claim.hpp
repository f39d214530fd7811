// A claimed object, and the renewals that keep it.
#pragma once

#include "claimed.hpp"
#include "lease.hpp"

namespace odgm {
namespace detail {

/// The state that a claim shares with its thread.
class HeldClaim {
public:
    const Client client;
    const Item item;
    const std::uint64_t attempt, token;

    HeldClaim(Client sender, std::shared_ptr<Claimed> claimed, Item found, Duration ttl, Instant sent,
              const Cancel& cancel)
        : client(std::move(sender)),
          item(std::move(found)),
          attempt(claimed->attempt),
          token(claimed->token),
          claimed_(std::move(claimed)),
          cancel_(cancel),
          lease_(client, ttl, sent) {}

    ~HeldClaim() {
        if (has_ended_) return;
        best_effort([this] {
            end(cancel_.requested() ? Send(&Claimed::release) : failure("the worker did not finish the claim"))
                .hurry(client);
        });
    }

    bool is_held() const { return !is_forked() && lease_.is_running(); }

    void keep() {
        lease_.keep(client, [this](const Client& sender) { renew(sender); });
    }

    void renew(const Client& sender, decltype(&Claimed::renew) request = &Claimed::renew) {
        check_not_forked();
        const auto sent = now();
        try {
            std::invoke(request, *claimed_, sender, lease_.renewal({}));
        } catch (const Refused& error) {
            if (is_loss(error)) lease_.lose();
            throw;
        }
        lease_.renewed(sent);
    }

    void finish() { end(&Claimed::finish).complete(client, cancel_); }
    void finish_eventually() { end(&Claimed::finish).hurry(client); }
    void release() { end(&Claimed::release).complete(client, cancel_); }
    void fail(const std::string& reason) { end(failure(reason)).complete(client, cancel_); }

private:
    using Send = std::function<void(Claimed&, const Client&)>;

    static Send failure(const std::string& reason) {
        return [reason](Claimed& claimed, const Client& sender) { claimed.fail(sender, reason); };
    }

    Ending end(const Send& send) {
        check_not_forked();
        has_ended_ = true;
        return lease_.end([claimed = claimed_, send](const Client& sender) { send(*claimed, sender); });
    }

    const std::shared_ptr<Claimed> claimed_;
    const Cancel cancel_;
    std::atomic<bool> has_ended_{false};
    Lease lease_;
};

}  // namespace detail

/// A claimed object. Its requests throw `CONFLICT` if the claim has ended, for example because it has expired.
///
/// If it is destroyed without `finish`, `fail` or `release`, the attempt has failed, unless its `cancel` was requested.
/// During an outage, these three calls retry for the time to live. Any thread may use it.
class Claim {
public:
    const Item& item() const { return held_->item; }
    /// One more than the number of claims on this object that failed or expired.
    std::uint64_t attempt() const { return held_->attempt; }
    /// Identifies the claim. A value that is written with `if_claim(token())` is no new job.
    std::uint64_t token() const { return held_->token; }
    /// False once the claim has ended or a renewal was refused, and while no renewal has succeeded in time.
    bool held() const { return held_ && held_->is_held(); }

    /// Restarts the time to live now, and thereby checks that the claim and its value are still current.
    void renew() { held_->renew(held_->client, &detail::Claimed::confirm); }
    /// Deletes the object. A value that was put meanwhile stays as a new job, and this throws `CONFLICT`.
    void finish() { held_->finish(); }
    /// Like `finish`, but continues in the background if no node replies within 2 s, and ignores a lost claim.
    void finish_eventually() { held_->finish_eventually(); }
    /// Reports that the attempt failed. The object returns after a delay, or is set aside.
    void fail(const std::string& reason = "") { held_->fail(reason); }
    /// Returns the object to the queue, at once in its first three deliveries. This does not count as an attempt.
    void release() { held_->release(); }

private:
    friend class Collection;
    explicit Claim(std::unique_ptr<detail::HeldClaim> claim) : held_(claim.release()) {}

    detail::ProcessOwned<detail::HeldClaim> held_;
};

}  // namespace odgm
