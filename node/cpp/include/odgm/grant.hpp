// Keeps a granted lock by renewals, and releases it.
#pragma once

#include "lease.hpp"

namespace odgm::detail {

/// The condition of the requests of a lock that `reply` has granted.
inline Parameters lock_condition(const Message& reply) {
    return {{"if_created", reply.payload}, {"incarnation", decode_written(reply).incarnation}};
}

/// With the normal priority, the release cannot overtake the writes of the holder.
inline Ending::Send lock_release(const std::string& name, Parameters parameters) {
    parameters["op"] = "delete";
    parameters["rid"] = random_rid();
    return [name, parameters](const Client& client) { client.command(name, {parameters}); };
}

/// One period during which a lock is held. Any thread may use it.
class Grant {
public:
    const std::uint64_t token;
    const std::string incarnation;

    Grant(Client client, std::string name, const Message& reply, Duration ttl, Instant sent, const Cancel& cancel)
        : token(decimal<std::uint64_t>(reply.payload)),
          incarnation(decode_written(reply).incarnation),
          client_(std::move(client)),
          name_(std::move(name)),
          condition_(lock_condition(reply)),
          cancel_(cancel),
          lease_(client_, ttl, sent) {}

    ~Grant() {
        if (!is_released_) best_effort([this] { end().hurry(client_); });
    }

    void keep() {
        lease_.keep(client_, [this](const Client& client) {
            const auto sent = now();
            if (is_held()) client.command(name_, lease_.renewal(condition_));
            if (is_held()) lease_.renewed(sent);
        });
    }

    /// Once false, this stays false, even if a late renewal succeeds.
    bool is_held() {
        if (is_forked()) return false;
        if (lease_.is_running()) return true;
        lease_.lose();
        return false;
    }

    /// Returns whether the lock was held until now. Only the first call sends a request.
    bool release() {
        check_not_forked();
        if (is_released_.exchange(true)) return false;
        if (!is_held()) {
            end().hurry(client_);
            return false;
        }
        try {
            end().complete(client_, cancel_);
        } catch (const Error& error) {
            if (!is_loss(error)) throw;
            return false;
        }
        return true;
    }

private:
    Ending end() { return lease_.end(lock_release(name_, condition_)); }

    Client client_;
    std::string name_;
    const Parameters condition_;
    const Cancel cancel_;
    std::atomic<bool> is_released_{false};
    Lease lease_;
};

}  // namespace odgm::detail
