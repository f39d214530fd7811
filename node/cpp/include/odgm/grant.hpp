// Keeps a granted lock by renewals, and releases it.
#pragma once

#include "lease.hpp"

namespace odgm::detail {

/// One period during which a lock is held. Any thread may use it.
class Grant {
public:
    const std::uint64_t token;
    const std::string incarnation;

    Grant(Client client, std::string name, const Message& reply, Duration ttl, Instant sent)
        : token(decimal<std::uint64_t>(reply.payload)),
          incarnation(decode_written(reply).incarnation),
          client_(std::move(client)),
          name_(std::move(name)),
          lease_(ttl, sent) {}

    ~Grant() {
        best_effort([this] { release(cleanup_timeout); });
    }

    void keep() {
        lease_.keep(client_, [this](const Client& client) {
            const auto sent = now();
            if (is_held()) client.command(name_, lease_.renewal(condition()));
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
    bool release(Duration timeout = unlimited) {
        check_not_forked();
        if (is_released_.exchange(true)) return false;
        const bool was_held = is_held();
        lease_.end();
        // With the normal priority, the release cannot overtake the writes of the holder.
        Request request{condition()};
        request.parameters["op"] = "delete";
        try {
            client_.with_timeout(std::min(timeout, client_.timeout())).command(name_, request);
        } catch (const Error& error) {
            if (was_held && !is_loss(error)) throw;
            return false;
        }
        return was_held;
    }

private:
    Parameters condition() const { return {{"if_created", std::to_string(token)}, {"incarnation", incarnation}}; }

    Client client_;
    std::string name_;
    std::atomic<bool> is_released_{false};
    Lease lease_;
};

}  // namespace odgm::detail
