// The state of a watch in one partition: which events it returns, and which request it needs next.
// Sends nothing and reads no clock.
#pragma once

#include "position.hpp"

namespace odgm::detail {

/// The place of a partition once the event, if there is one, has been returned.
struct Step {
    std::uint32_t partition;
    Place place;
    std::optional<Event> event;
};

/// Interval at which a watch asks for missed events, because a lost connection is not reported.
inline constexpr Duration check_interval = 2s;

/// Appends the changes of a partition to `ready`, each once and in order.
class Track {
public:
    enum class Phase {
        /// The current revision is needed.
        unplaced,
        listing,
        /// The changes since the first page of the list are being replayed.
        listed,
        following,
    };

    /// A key that was returned.
    struct Known {
        std::size_t fingerprint = 0;
        /// False until the list in progress has returned the key.
        bool is_confirmed = false;
    };

    Track(std::uint32_t partition, std::deque<Step>& ready, std::size_t capacity_bytes, const Place& place)
        : partition_(partition),
          ready_(ready),
          capacity_bytes_(capacity_bytes),
          place_(place),
          phase_(place.is_known() ? Phase::following : Phase::unplaced) {}

    Phase phase() const { return phase_; }
    const std::map<std::string, Known>& known() const { return known_; }

    /// Takes over a key from another layout, for the list in progress to confirm.
    void inherit(const std::string& key, const Known& known) { known_[key] = {known.fingerprint, false}; }

    Instant next_request() const {
        const bool has_gap = !pending_.empty() && !is_failing_ && phase_ == Phase::following;
        return has_gap ? std::min(due_, asked_ + gap_pause) : due_;
    }

    /// Returns the parameters of the request to send now. Unless something happens, the next is due later.
    Parameters request(Instant time) {
        asked_ = time;
        asked_from_ = place_.next;
        due_ = time + check_interval;
        if (phase_ == Phase::unplaced) return {{"end", "1"}, {"from", "now"}};
        Parameters parameters{{"end", "1"}, {"limit", std::to_string(limit_)}};
        if (phase_ != Phase::listing) {
            parameters["from"] = std::to_string(place_.next);
            parameters["incarnation"] = place_.incarnation;
        } else if (!cursor_.empty()) {
            parameters["cursor"] = cursor_;
        }
        return parameters;
    }

    /// Takes a live event. Returns false if it reuses a revision; a republished event keeps its commit time.
    bool receive(Event event, Instant time) {
        if (event.incarnation != live_.incarnation || event.revision >= live_.next) {
            live_ = {event.revision + 1, event.incarnation};
            live_time_ = event.time;
        } else if (event.time > live_time_) {
            return false;
        }
        pending_bytes_ += weight(event);
        pending_.push_back({time, std::move(event)});
        drain();
        while (pending_bytes_ > capacity_bytes_) {
            take_pending();
            due_ = std::min(due_, asked_ + gap_pause);
        }
        return true;
    }

    /// Takes the complete reply to the last request.
    void replied(std::vector<Event> events, const End& end) {
        is_failing_ = false;
        std::size_t bytes = 0;
        for (const auto& event : events) bytes += weight(event);
        limit_ = events.empty() ? max_page : std::clamp<std::size_t>(page_bytes / (bytes / events.size()), 1, max_page);
        if (phase_ == Phase::listing) return take_page(std::move(events), end);
        if (phase_ == Phase::unplaced) {
            place_ = {end.revision + 1, end.incarnation};
        } else {
            const auto next = decimal<std::uint64_t>(end.next);
            for (auto& event : events) accept(std::move(event));
            place_.next = std::max(place_.next, next);
            if (next <= end.revision) {
                due_ = asked_;
                return;
            }
        }
        phase_ = Phase::following;
        pages_.clear();
        // The reply covers everything that was published before it was requested.
        while (!pending_.empty() && pending_.front().arrived < asked_) take_pending();
        push(std::nullopt);
        drain();
    }

    /// Notes that the last request got no complete reply, perhaps because its page was too large.
    void failed(Instant time) {
        due_ = time + 200ms;
        limit_ = std::max<std::size_t>(limit_ / 4, 1);
        is_failing_ = true;
    }

    /// Continues after `COMPACTED` with the events that have arrived, or else with a list. False if neither works.
    bool recover(const Json& refusal) {
        const bool is_behind = field<std::uint64_t>(refusal, "oldest") > asked_from_ &&
                               field<std::string>(refusal, "incarnation") == place_.incarnation;
        // If the history has moved past a whole list, it will probably move past the next.
        const Duration pause = is_behind && phase_ == Phase::listed ? 1s : gap_pause;
        if (is_behind) {
            phase_ = Phase::following;
            is_failing_ = false;
            drain();
            if (place_.next > asked_from_) {
                if (field(refusal, "revision", place_.next) >= place_.next) due_ = asked_ + gap_pause;
                push(std::nullopt);
                return true;
            }
        }
        if (lists_) start_list(pause);
        return lists_;
    }

    /// Starts again with a list, and returns only its differences from the known keys.
    void start_list(Duration pause = gap_pause) {
        lists_ = true;
        phase_ = Phase::listing;
        place_ = live_ = {};
        cursor_.clear();
        pages_.clear();
        while (!pending_.empty()) take_pending();
        for (auto& entry : known_) entry.second.is_confirmed = false;
        due_ = asked_ + pause;
        push(std::nullopt);
    }

private:
    /// Minimum time between the replays that gaps cause. A watch of some keys sees a gap before most events.
    static constexpr Duration gap_pause = 50ms;
    static constexpr std::size_t max_page = 1000, page_bytes = 4U << 20U;

    struct Pending {
        Instant arrived;
        Event event;
    };

    static std::size_t weight(const Event& event) {
        return event.value.size() + event.attachment.size() + event_overhead_bytes;
    }

    static std::size_t fingerprint(const Event& event) {
        const std::hash<std::string> hash;
        return hash(event.incarnation + std::to_string(event.time.time_since_epoch().count()) + " " +
                    std::to_string(event.expires_unix_ms) + " " + std::to_string(hash(event.value)) + event.attachment);
    }

    Event take_pending() {
        auto event = std::move(pending_.front().event);
        pending_.pop_front();
        pending_bytes_ -= weight(event);
        return event;
    }

    void take_page(std::vector<Event> events, const End& end) {
        if (!place_.is_known()) place_ = {end.revision + 1, end.incarnation};
        if (place_.incarnation != end.incarnation) return start_list();
        cursor_ = end.next;
        due_ = asked_;
        if (!events.empty()) pages_[key_order(events.back().key)] = end.revision;
        for (auto& event : events) {
            event.listed = true;
            if (event.encoding != "odgm/no-value") deliver(std::move(event));
        }
        if (!cursor_.empty()) return;
        pages_["\xff"] = end.revision;  // Sorts after all UTF-8.
        delete_unlisted(end.revision);
        phase_ = Phase::listed;
    }

    void delete_unlisted(std::uint64_t revision) {
        Event event;
        event.revision = revision;
        event.incarnation = place_.incarnation;
        event.partition = partition_;
        event.deleted = event.listed = true;
        for (auto next = known_.begin(); next != known_.end();) {
            const auto entry = next++;
            event.key = entry->first;
            if (!entry->second.is_confirmed) deliver(event);
        }
    }

    /// Returns the pending events up to the first gap.
    void drain() {
        while (!pending_.empty() && phase_ == Phase::following) {
            const auto& event = pending_.front().event;
            if (event.incarnation != place_.incarnation || event.revision > place_.next) return;
            accept(take_pending());
        }
    }

    /// Returns a change that follows no gap, unless it was already returned or listed.
    void accept(Event event) {
        if (event.revision < place_.next) return;
        place_.next = event.revision + 1;
        const auto page = pages_.lower_bound(key_order(event.key));
        if (page == pages_.end() || event.revision > page->second) deliver(std::move(event));
    }

    void deliver(Event event) {
        if (event.deleted) {
            known_.erase(event.key);
        } else if (lists_) {
            const Known current{fingerprint(event), true};
            if (std::exchange(known_[event.key], current).fingerprint == current.fingerprint && event.listed) return;
        }
        push(std::move(event));
    }

    void push(std::optional<Event> event) {
        ready_.push_back({partition_, phase_ == Phase::following ? place_ : Place(), std::move(event)});
    }

    std::uint32_t partition_;
    std::deque<Step>& ready_;
    std::size_t capacity_bytes_;
    Place place_;
    Phase phase_;

    Instant asked_{}, due_{};
    std::uint64_t asked_from_ = 0;
    std::size_t limit_ = max_page / 4;
    bool is_failing_ = false;

    /// Events that follow a gap.
    std::deque<Pending> pending_;
    std::size_t pending_bytes_ = 0;
    /// The place after the newest live event, and its commit time.
    Place live_;
    std::chrono::system_clock::time_point live_time_;

    bool lists_ = false;
    std::string cursor_;
    /// The revision of each page, by its last key. Later pages already reflect some of the replayed changes.
    std::map<std::string, std::uint64_t> pages_;
    std::map<std::string, Known> known_;
};

}  // namespace odgm::detail
