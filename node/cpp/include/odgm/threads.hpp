// Work that continues without its caller.
#pragma once

#include <functional>
#include <list>
#include <thread>

#include "wait.hpp"

namespace odgm::detail {

/// Threads that the destructor cancels and joins. Any thread may use it.
class Threads {
public:
    ~Threads() {
        stopped_.request();
        for (auto& entry : running_) entry.thread.join();
    }

    const Cancel& stopped() const { return stopped_; }

    /// The thread also destroys `work`, which may block. An exception only ends the thread.
    void start(std::function<void()> work) {
        const std::lock_guard guard(mutex_);
        running_.remove_if([](Running& entry) {
            if (entry.ended.requested()) entry.thread.join();
            return !entry.thread.joinable();
        });
        const Cancel ended;
        std::thread thread([ended, work = std::move(work)]() mutable {
            best_effort(work);
            work = nullptr;
            ended.request();
        });
        running_.push_back({ended, std::move(thread)});
    }

private:
    struct Running {
        Cancel ended;
        std::thread thread;
    };

    Cancel stopped_;
    std::mutex mutex_;
    std::list<Running> running_;
};

}  // namespace odgm::detail
