// Replaces a session that has lost its connection. With several endpoints, also checks the node, and moves the client.
//
// zenoh leaves a node only when the connection closes, and cannot be told to leave one. Each session here therefore has
// one endpoint, and a move replaces the session. zenoh 1.7 never redials a connection that closes just after it opened.
#pragma once

#include "dial.hpp"
#include "probe.hpp"

namespace odgm::detail {

class Monitor {
public:
    Monitor(Channel& channel, Opener opener, std::string root, std::size_t endpoint)
        : channel_(channel), opener_(std::move(opener)), root_(std::move(root)), failover_(endpoint) {}

    /// Ends only by throwing `Cancelled`.
    void run(const Cancel& stopped) {
        while (true) {
            Signal().wait_until(deadline_after(recheck_interval), stopped);
            // After a failure in zenoh, the next tick tries again.
            best_effort([this] {
                if (must_move()) move();
            });
        }
    }

private:
    using Step = Failover::Step;
    static constexpr std::size_t max_checks = 64;

    struct Probe {
        std::size_t endpoint;
        Instant sent;
        Attempt attempt;
    };

    struct Running {
        std::string key;
        Check check{now()};
        std::vector<Probe> probes{};
        std::map<std::size_t, Instant> next_probes{};
        Congestion congestion{};
        /// An ended check stays for a while, which limits the rate of checks when many requests are slow.
        std::optional<Instant> ended{};
    };

    bool must_move() {
        const auto current = channel_.session();
        for (std::size_t endpoint = 0; endpoint < opener_.size() && !current.is_connected(); ++endpoint) {
            if (!spare(endpoint)) continue;
            failover_ = Failover(endpoint);
            return true;
        }
        for (const auto& key : channel_.take_overdue()) {
            if (checks_.size() < max_checks) checks_.try_emplace(subject_of(root_, key), Running{key});
        }
        for (auto entry = checks_.begin(); entry != checks_.end();) {
            auto& running = entry->second;
            if (!running.ended) {
                const auto step = advance(running, current);
                if (step == Step::move) return true;
                if (step == Step::stay) running.ended = now();
            }
            entry = running.ended && now() >= *running.ended + overdue ? checks_.erase(entry) : std::next(entry);
        }
        if (now() > spares_needed_ + check_timeout) spares_.clear();
        return false;
    }

    Step advance(Running& running, const Session& current) {
        for (auto& [endpoint, sent, attempt] : running.probes) {
            attempt.poll();
            if (attempt.replies.has_answered()) running.check.served(endpoint, sent, now());
        }
        const auto own = failover_.current();
        const auto step = failover_.step(running.check, now());
        if (step == Step::stay || step == Step::move) return step;
        for (std::size_t endpoint = 0; endpoint < opener_.size(); ++endpoint) {
            auto session = step == Step::probe_all ? spare(endpoint) : std::nullopt;
            if (endpoint == own) {
                if (session && running.congestion.poll(current, *session, root_)) return Step::stay;
                session = current;
            }
            if (!session || now() < running.next_probes[endpoint]) continue;
            running.next_probes[endpoint] = now() + probe_interval;
            running.probes.push_back({endpoint, now(), probe(*session, root_, running.key)});
        }
        return step;
    }

    /// Returns one more connection to an endpoint. The first call starts to connect to all.
    std::optional<Session> spare(std::size_t endpoint) {
        while (spares_.size() < opener_.size()) spares_.emplace_back(threads_, opener_, spares_.size());
        spares_needed_ = now();
        const auto session = spares_[endpoint].outcome().session;
        return session && session->is_connected() ? session : std::nullopt;
    }

    void move() {
        auto former = channel_.move_to(spares_.at(failover_.current()).outcome().session.value());
        checks_.clear();
        spares_.clear();
        // Closing waits for the node, which may be frozen, so no caller should be the last user.
        threads_.start([former = std::move(former), stopped = threads_.stopped()] {
            while (former.has_other_users()) Signal().wait_until(deadline_after(recheck_interval), stopped);
        });
    }

    Channel& channel_;
    Opener opener_;
    std::string root_;
    Failover failover_;
    Threads threads_;
    std::deque<Dial> spares_;
    Instant spares_needed_{};
    std::map<std::vector<std::string>, Running> checks_;
};

}  // namespace odgm::detail
