// The time for which a lock or a claim is held, and the thread that extends it.
//
// A node starts the time to live after it receives a request. The client counts from when it sent the request, and
// gives up a tenth earlier, so it never believes that it holds something that has expired.
#pragma once

#include <array>
#include <thread>

#include "ending.hpp"

namespace odgm::detail {

/// The default name of holders and workers: `HOST:PID`.
inline std::string this_process() {
#ifdef _WIN32
    return "";
#else
    std::array<char, 256> host{};
    gethostname(host.data(), host.size() - 1);
    return host.data() + (":" + std::to_string(getpid()));
#endif
}

/// Any thread may use it. Declare it after the members that its renewals use, because its destructor ends them.
class Lease {
public:
    using Renew = std::function<void(const Client&)>;

    Lease(const Client& client, Duration ttl, Instant sent) : ttl_(ttl), sent_(sent) { client.is_in_outage() = false; }
    ~Lease() { stop(); }

    bool is_running() const { return !ended_.requested() && now() < sent_.load() + ttl_ * 9 / 10; }

    /// Returns the request for a renewal, which must not wait behind large values.
    Request renewal(Parameters condition) const {
        condition["op"] = "touch";
        condition["ttl"] = millis(ttl_);
        return {std::move(condition), {std::nullopt, "", Z_PRIORITY_INTERACTIVE_HIGH}};
    }

    void renewed(Instant sent) { sent_ = sent; }

    /// Calls `renew` after each third of the time to live, until it throws an error that is not worth a retry.
    void keep(const Client& client, Renew renew) {
        // A request to a stalled node must leave time for another.
        const auto hurried = client.with_cancel(ended_).with_timeout(std::min(client.attempt_timeout(), ttl_ / 4));
        thread_ = std::thread([this, hurried, renew = std::move(renew)] {
            best_effort([&] { run(hurried, renew); });
            lose();
        });
    }

    void lose() {
        ended_.request();
        signal_.notify();
    }

    /// Ends the renewals, and returns the request that tells the nodes.
    Ending end(Ending::Send send) {
        stop();
        return {ttl_, std::move(send)};
    }

private:
    /// Like `lose`, but also waits for the thread.
    void stop() {
        lose();
        const std::lock_guard guard(joining_);
        if (thread_.joinable()) thread_.join();
    }

    void run(const Client& client, const Renew& renew) {
        for (Instant earliest{};;) {
            signal_.wait_until(std::max(sent_.load() + ttl_ / 3, earliest), ended_);
            try {
                renew(client);
                client.is_in_outage() = false;
            } catch (const Error& error) {
                if (!error.retry()) return;
                earliest = now() + retry_pause;
            }
        }
    }

    Duration ttl_;
    std::atomic<Instant> sent_;
    Cancel ended_;
    Signal signal_;
    std::mutex joining_;
    std::thread thread_;
};

/// Returns whether a conditional command was refused because its lock or claim has ended.
inline bool is_loss(const Error& error) { return error.code() == "CONFLICT" || error.code() == "COMPACTED"; }

}  // namespace odgm::detail
