// Ends a lock, a claim or a wait for either, also during an outage.
#pragma once

#include "client.hpp"

namespace odgm::detail {

inline constexpr Duration retry_pause = 50ms;

/// A request that is repeated until a node decides, or what it ends has expired.
class Ending {
public:
    /// It must be conditional, so that a repeat is harmless after its id is forgotten, and must own no `Client`.
    using Send = std::function<void(const Client&)>;

    Ending(Duration ttl, Send send) : expiry_(deadline_after(ttl)), send_(std::move(send)) {}

    /// Waits for the outcome. After a cancellation, throws `Cancelled` unless a node decides soon.
    void complete(const Client& client, const Cancel& cancel) const {
        try {
            repeat(client.with_cancel(cancel));
        } catch (const Cancelled&) {
            if (!try_briefly(client)) throw;
        }
    }

    /// Waits only briefly, for a program that may be exiting.
    void hurry(const Client& client) const noexcept {
        best_effort([&] { try_briefly(client); });
    }

    void continue_in_background(const Client& client) const {
        client.in_background([ending = *this](const Client& sender) { ending.repeat(sender); });
    }

private:
    static bool is_undecided(const Error& error) {
        return error.retry() && error.code() != "QUOTA" && error.code() != "READ_ONLY" && error.code() != "LOCKED";
    }

    void repeat(const Client& client) const {
        for (std::exception_ptr unknown;; client.sleep(retry_pause)) {
            try {
                return send(client);
            } catch (const OutcomeUnknown& error) {
                if (!is_undecided(error) || now() >= expiry_) throw;
                unknown = std::current_exception();
            } catch (const Refused& error) {
                if (!is_undecided(error)) throw;
                if (now() >= expiry_) std::rethrow_exception(unknown ? unknown : std::current_exception());
            }
        }
    }

    /// Returns whether a node has decided. Otherwise the request continues in the background.
    bool try_briefly(const Client& client) const {
        try {
            // An outage delays an exit only once.
            if (!client.is_in_outage()) {
                send(client.with_timeout(2s));
                return true;
            }
        } catch (const Error& error) {
            if (!is_undecided(error)) throw;
        }
        client.is_in_outage() = true;
        continue_in_background(client);
        return false;
    }

    void send(const Client& client) const {
        send_(client);
        client.is_in_outage() = false;
    }

    Instant expiry_;
    Send send_;
};

}  // namespace odgm::detail
