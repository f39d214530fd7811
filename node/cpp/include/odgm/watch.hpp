// Watches that miss no change.
#pragma once

#include "follower.hpp"

namespace odgm {

struct WatchOptions {
    /// Returns the current values first, unless `after` is set. If changes are no longer retained, such a watch lists
    /// again and returns the differences, for which it remembers every matching key. Any other throws `COMPACTED`.
    bool initial = false;
    /// The `position` of an earlier watch with the same pattern.
    std::optional<std::string> after{};
    Cancel cancel{};
};

/// Returns each change once, in order within its partition, and waits through outages. One thread may read it at a
/// time.
class [[nodiscard]] Watch {
public:
    /// Waits for the next change.
    Event next() { return poll(unlimited).value(); }

    /// Returns the next change, or nothing if there is none within `timeout`.
    std::optional<Event> poll(Duration timeout = {}) { return follower_->next(detail::deadline_after(timeout)); }

    /// The position after the last returned event, or nothing while values are being listed.
    std::optional<std::string> position() const { return follower_->position().text(); }

private:
    friend class Collection;

    Watch(const detail::Client& client, const std::string& pattern, const WatchOptions& options) {
        detail::check_pattern(pattern);
        follower_.reset(new detail::Follower(client.with_cancel(options.cancel), pattern));
        if (options.after) {
            follower_->start_after(detail::Position::parse(*options.after));
        } else if (options.initial) {
            follower_->start_with_list();
        } else {
            follower_->start_now();
        }
    }

    detail::ProcessOwned<detail::Follower> follower_;
};

}  // namespace odgm
