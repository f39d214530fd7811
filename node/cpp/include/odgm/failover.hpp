// Decides when a client moves to another endpoint: only if that node reaches a partition, and its own does not.
//
// This is the rule of the Rust client's failover.rs, which explains the constants. All pass the cases in moves.json.
#pragma once

#include <optional>
#include <set>

#include "wait.hpp"

namespace odgm::detail {

inline constexpr Duration overdue = 300ms, probe_interval = 200ms, node_check_interval = 750ms, check_timeout = 5s;

/// Returns whether a refusal shows that the node reaches the serving replica.
inline bool is_served(const std::string& code) {
    return code != "NOT_LEADER" && code != "UNAVAILABLE" && code != "TIMEOUT" && code != "NO_COLLECTION" &&
           code != "FORBIDDEN";
}

/// The results of the probes for one partition.
struct Check {
    Instant began;
    std::set<std::size_t> served_by{};
    Instant grace_from{};

    void served(std::size_t endpoint, Instant sent, Instant time) {
        const Instant from = time + (time - sent) * 4;
        if (served_by.empty() || from < grace_from) grace_from = from;
        served_by.insert(endpoint);
    }
};

/// The endpoint that a client uses, as an index into its list.
class Failover {
public:
    enum class Step { probe_current, probe_all, stay, move };

    explicit Failover(std::size_t endpoint) : current_(endpoint) {}

    std::size_t current() const { return current_; }

    Step step(const Check& check, Instant time) {
        const auto& served = check.served_by;
        if (served.count(current_) != 0 || (served.empty() && time >= check.began + check_timeout)) return Step::stay;
        const bool is_flapping = moved_at_ && check.began < *moved_at_ + flap_window;
        const auto flaps = is_flapping ? std::min(flaps_ + 1, max_doublings) : 0;
        if (served.empty() || time < check.grace_from + grace * (1U << flaps)) {
            return time < check.began + head_start ? Step::probe_current : Step::probe_all;
        }
        const auto next = served.upper_bound(current_);
        current_ = next == served.end() ? *served.begin() : *next;
        moved_at_ = time;
        flaps_ = flaps;
        return Step::move;
    }

private:
    static constexpr Duration head_start = 300ms, grace = 500ms, flap_window = 2s;
    static constexpr unsigned max_doublings = 4;

    std::size_t current_;
    std::optional<Instant> moved_at_;
    unsigned flaps_ = 0;
};

}  // namespace odgm::detail
