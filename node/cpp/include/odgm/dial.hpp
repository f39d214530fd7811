// Opens and closes sessions in the background, so that a silent endpoint delays no other.
#pragma once

#include "opener.hpp"
#include "threads.hpp"

namespace odgm::detail {

/// Delay after which a new client also tries its next endpoint, as in RFC 8305, and between two attempts.
inline constexpr Duration stagger = 250ms;

/// Keeps a session connected to one endpoint until this is destroyed. Its thread closes a session without other users.
class Dial {
public:
    struct Outcome {
        std::optional<Session> session;
        std::optional<Error> error;
        /// Consecutive ones. One may only mean that the port opened between the attempt and its diagnosis.
        int rejections = 0;
    };

    Dial(Threads& threads, const Opener& opener, std::size_t endpoint) {
        threads.start([shared = shared_, ended = ended_, opener, endpoint] {
            Outcome outcome;
            best_effort([&] {
                for (;; Signal().wait_until(deadline_after(stagger), ended)) {
                    if (outcome.session && outcome.session->is_connected()) continue;
                    try {
                        outcome.session = opener.open(endpoint);
                    } catch (const Error& error) {
                        outcome = {outcome.session, error, error.retry() ? 0 : outcome.rejections + 1};
                    }
                    shared->set(outcome);
                }
            });
            shared->set({});
        });
    }

    Dial(const Dial&) = delete;
    Dial& operator=(const Dial&) = delete;
    ~Dial() { ended_.request(); }

    Outcome outcome() const {
        const std::lock_guard guard(shared_->mutex);
        return shared_->outcome;
    }

private:
    struct Shared {
        std::mutex mutex;
        Outcome outcome;

        void set(const Outcome& latest) {
            const std::lock_guard guard(mutex);
            outcome = latest;
        }
    };

    std::shared_ptr<Shared> shared_ = std::make_shared<Shared>();
    Cancel ended_;
};

/// Returns the first endpoint that accepts a session, with that session. Each is tried at least once.
inline std::pair<std::size_t, Session> dial_first(Threads& threads, const Opener& opener, const GridOptions& options) {
    const auto deadline = deadline_after(options.wait);
    std::deque<Dial> dials;
    for (Instant due{};; Signal().wait_until(deadline_after(2ms), options.cancel)) {
        if (dials.size() < opener.size() && (now() >= due || dials.back().outcome().error)) {
            dials.emplace_back(threads, opener, dials.size());
            due = now() + stagger;
        }
        Refusal failure{"CONNECT", "failed to connect", true};
        std::size_t failed = 0;
        for (std::size_t endpoint = 0; endpoint < dials.size(); ++endpoint) {
            const auto [session, error, rejections] = dials[endpoint].outcome();
            if (session) return {endpoint, *session};
            if (!error) continue;
            if (error->code() != failure.code) throw Refused({error->code(), error->message()});
            failure.message += (failed++ == 0 ? ": " : "; ") + error->message();
            failure.retry = failure.retry && rejections < 3;
        }
        if (failed == opener.size() && (!failure.retry || now() >= deadline)) throw Error(failure);
    }
}

}  // namespace odgm::detail
