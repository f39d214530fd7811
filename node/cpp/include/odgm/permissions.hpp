// The permissions of a login. A node drops a forbidden request without replying, so the client checks its roles.
#pragma once

#include "decode.hpp"

namespace odgm::detail {

/// The cached roles of a session. An action is `query` or `subscribe`. Any thread may use it.
class Permissions {
public:
    /// Returns the refusal that the cached roles imply. One key expression must include the entire key, as in zenoh.
    std::optional<Refusal> refusal(const std::string& action, const std::string& key) {
        const std::lock_guard guard(mutex_);
        if (!roles_) return std::nullopt;
        for (const auto& role : *roles_) {
            for (const auto& granted : field<std::vector<std::string>>(role, action)) {
                if (key_includes(granted, key)) return std::nullopt;
            }
        }
        return Refusal{"FORBIDDEN", "no role of this login allows the action " + action + " on all of " + key};
    }

    bool is_fetched() const { return is_fetched_; }

    void fetch(const Session& session, const std::string& root, Duration timeout, const Cancel& cancel) {
        auto roles = ask(session, root + "/@access/", timeout, cancel);
        const std::lock_guard guard(mutex_);
        roles_ = std::move(roles);
        is_fetched_ = true;
    }

private:
    /// Empty if the node did not reply, usually because it has no access control.
    using Roles = std::optional<std::vector<Json>>;

    static Roles ask(const Session& session, const std::string& prefix, Duration timeout, const Cancel& cancel) {
        const auto signal = std::make_shared<Signal>();
        const auto mailbox = std::make_shared<Mailbox>(signal, max_event_bytes);
        const auto deadline = deadline_after(timeout);
        session.get(prefix + "*", "", {}, timeout, mailbox);
        for (std::vector<Json> roles; now() < deadline;) {
            signal->wait_until(deadline, cancel);
            const auto [replies, has_ended] = mailbox->take();
            for (const auto& reply : replies) {
                if (reply.is_error) return std::nullopt;
                if (reply.key == prefix + "end") return roles;
                roles.push_back(decode_json(reply));
            }
            if (has_ended) break;
        }
        return std::nullopt;
    }

    std::mutex mutex_;
    Roles roles_;
    std::atomic<bool> is_fetched_{false};
};

}  // namespace odgm::detail
