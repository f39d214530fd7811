// The clock, and waits that have a deadline and can be cancelled.
#pragma once

#include <algorithm>
#include <atomic>
#include <chrono>
#include <condition_variable>
#include <ctime>
#include <mutex>

#include "error.hpp"

namespace odgm {

using Duration = std::chrono::milliseconds;

/// A wait without a limit.
inline constexpr Duration unlimited = Duration::max();

/// Ends the waits of locks, claims and watches with `Cancelled`. Copies share their state.
class Cancel {
public:
    Cancel() = default;
    // A move copies too, so that the state is never null.
    Cancel(const Cancel&) = default;
    Cancel& operator=(const Cancel&) = default;

    /// Any thread or signal handler may call this. It cannot be undone.
    void request() const noexcept { *is_requested_ = true; }
    bool requested() const noexcept { return *is_requested_; }

private:
    std::shared_ptr<std::atomic<bool>> is_requested_ = std::make_shared<std::atomic<bool>>(false);
};

namespace detail {

using namespace std::chrono_literals;

/// The time since an arbitrary start.
using Instant = std::chrono::nanoseconds;

/// Reads a clock that cannot be set. On Linux it advances during a suspend, as the time to live of a lock does.
inline Instant now() {
#ifdef CLOCK_BOOTTIME
    timespec time{};
    clock_gettime(CLOCK_BOOTTIME, &time);
    return std::chrono::seconds(time.tv_sec) + Instant(time.tv_nsec);
#else
    return std::chrono::steady_clock::now().time_since_epoch();
#endif
}

/// Limits the wait to a century, which cannot overflow.
inline Instant deadline_after(Duration wait) { return now() + std::clamp<Duration>(wait, 0ms, 24h * 36500); }

inline Duration time_until(Instant deadline) { return std::max(std::chrono::floor<Duration>(deadline - now()), 0ms); }

/// Interval at which a wait checks for a cancellation or a suspend, neither of which wakes it.
inline constexpr Duration recheck_interval = 50ms;

/// Wakes one waiting thread. A notification without a waiter ends the next wait.
class Signal {
public:
    void notify() {
        const std::lock_guard guard(mutex_);
        is_set_ = true;
        changed_.notify_one();
    }

    void wait_until(Instant deadline, const Cancel& cancel) {
        std::unique_lock guard(mutex_);
        while (!cancel.requested()) {
            if (std::exchange(is_set_, false) || now() >= deadline) return;
            changed_.wait_for(guard, std::min<Instant>(deadline - now(), recheck_interval));
        }
        throw Cancelled();
    }

private:
    std::mutex mutex_;
    std::condition_variable changed_;
    bool is_set_ = false;
};

}  // namespace detail
}  // namespace odgm
