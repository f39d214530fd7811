// Follows the changes of all partitions with one subscription, and with lists and replays that run concurrently.
#pragma once

#include <set>

#include "client.hpp"
#include "track.hpp"

namespace odgm::detail {

/// The engine of a watch. It has no thread, and works only inside its calls. Call one `start_` function first.
class Follower {
public:
    Follower(Client client, std::string pattern)
        : client_(std::move(client)), pattern_(std::move(pattern)), layout_(client_.fetch_layout()) {
        client_.check_permission("subscribe", events_key());
        if (layout_.formats >= pack_formats) packs_ = event_packs(pattern_);
        // Subscribe first, so that the changes that a list or replay misses arrive as events.
        subscribe();
    }

    // The tracks refer to `ready_`.
    Follower(const Follower&) = delete;
    Follower& operator=(const Follower&) = delete;

    /// Returns when the position is fixed in every partition.
    void start_now() {
        make_tracks({layout_.partitions});
        for (const auto deadline = deadline_after(client_.timeout()); any_is(Phase::unplaced); advance(deadline)) {
            if (lost_) throw_refusal(*lost_);
            if (now() >= deadline) Retry(events_key(), "").give_up();
        }
        // The first step of a partition has no event.
        for (auto step = ready_.rbegin(); step != ready_.rend(); ++step)
            position_.places[step->partition] = step->place;
    }

    void start_after(const Position& position) {
        if (position.partitions != layout_.partitions) throw_refusal(layout_changed());
        make_tracks(position);
        if (!position_.text() || position_.places.size() != tracks_.size()) invalid(Position::rule);
    }

    /// Starts with a list, and lists again whenever changes are lost.
    void start_with_list() {
        client_.check_permission("query", client_.key("", layout_.owners(pattern_).front(), pattern_));
        lists_ = true;
        list_all();
    }

    const Position& position() const { return position_; }

    /// Returns the next event, or nothing at the deadline. Can be called again after an error.
    std::optional<Event> next(Instant deadline) {
        check_not_forked();
        client_.check_cancel();
        for (bool is_first = true;; is_first = false) {
            if (auto event = take_ready()) return event;
            if (lost_) throw_refusal(*lost_);
            if (!is_first && now() >= deadline) return std::nullopt;
            advance(deadline);
        }
    }

private:
    using Phase = Track::Phase;
    static constexpr std::size_t max_requests = 8;

    static Refusal layout_changed() {
        return {"COMPACTED", "the collection was repartitioned, or deleted and created again"};
    }

    static std::string plane(const Track& track) { return track.phase() == Phase::listing ? "" : "@ev"; }

    std::string events_key() const { return client_.prefix("@ev") + "*/" + pattern_; }

    void subscribe() {
        const auto moves = client_.channel().moves();
        const auto key = packs_.empty() ? events_key() : client_.prefix("@ev") + "*/" + packs_;
        subscription_ = client_.session().subscribe(key, live_);
        moves_ = moves;
    }

    bool any_is(Phase phase) const {
        return std::any_of(tracks_.begin(), tracks_.end(), [&](auto& entry) { return entry.second.phase() == phase; });
    }

    void make_tracks(const Position& position) {
        position_ = position;
        const auto partitions = layout_.owners(pattern_);
        for (const auto number : partitions) {
            tracks_.try_emplace(number, number, ready_, max_event_bytes / partitions.size(), position_.places[number]);
        }
    }

    /// Lists the present layout, and returns the differences from the keys that were returned before.
    void list_all() {
        const auto former = std::exchange(tracks_, {});
        requests_.clear();
        make_tracks({layout_.partitions});
        is_starting_ = true;
        for (auto& entry : tracks_) entry.second.start_list();
        for (const auto& entry : former) {
            for (const auto& [key, known] : entry.second.known()) tracks_.at(layout_.owner(key)).inherit(key, known);
        }
    }

    /// Takes one event, and the steps without an event around it.
    std::optional<Event> take_ready() {
        std::optional<Event> event;
        for (; !ready_.empty() && !(event && ready_.front().event); ready_.pop_front()) {
            auto& step = ready_.front();
            position_.places[step.partition] = step.place;
            if (step.event) event = std::move(step.event);
        }
        return event;
    }

    void advance(Instant deadline) {
        client_.session().check_open();
        if (moves_ != client_.channel().moves()) subscribe();
        signal_->wait_until(std::min(send_due_requests(), deadline), client_.cancel());
        // This comes first, so that no step of a former layout is queued when the layout changes.
        if (lookup_ && lookup_->poll()) explain_failure(std::exchange(lookup_, std::nullopt)->replies);
        std::vector<std::uint32_t> ended;
        for (auto& [partition, attempt] : requests_) {
            if (attempt.poll()) ended.push_back(partition);
        }
        // The events that arrived before a `COMPACTED` may make up for it.
        for (auto& sample : live_->take().first) receive(std::move(sample));
        for (const auto partition : ended) {
            auto request = requests_.extract(partition);
            if (request && !lost_) finish(partition, request.mapped().replies);
        }
    }

    /// Sends the most overdue requests, and returns when the next is due.
    Instant send_due_requests() {
        is_starting_ = is_starting_ && any_is(Phase::listing);
        while (requests_.size() < max_requests) {
            auto due = now() + check_interval;
            std::optional<std::uint32_t> first;
            for (const auto& [partition, track] : tracks_) {
                const bool waits = requests_.count(partition) != 0 || (is_starting_ && track.phase() == Phase::listed);
                if (waits || track.next_request() >= due) continue;
                due = track.next_request();
                first = partition;
            }
            if (!first || due > now()) return due;
            send(*first);
        }
        return now() + check_interval;
    }

    void send(std::uint32_t partition) {
        auto& track = tracks_.at(partition);
        Request request{track.request(now())};
        if (track.phase() == Phase::listing) layout_.declare_in(request.parameters);
        if (track.phase() != Phase::unplaced && layout_.formats >= pack_formats) {
            request.parameters["pack"] = track.phase() == Phase::listing ? "all" : "1";
        }
        const auto timeout = track.phase() == Phase::unplaced ? client_.attempt_timeout() : client_.timeout();
        const auto key = client_.key(plane(track), partition, pattern_);
        requests_.try_emplace(partition, client_.channel(), key, request, timeout, signal_);
    }

    void receive(Message sample) {
        std::vector<Event> events;
        try {
            const auto prefix = client_.prefix("@ev");
            if (sample.key.find("/@pack/") == std::string::npos) {
                events.push_back(decode_event(std::move(sample), prefix));
            } else {
                for (auto& row : unpack(sample, event_packs(pattern_)))
                    events.push_back(decode_event(std::move(row), prefix));
                has_received_pack_ = true;
            }
        } catch (const Error&) {
            return;  // Another client has published on a key that overlaps those of the events.
        }
        for (auto& event : events) receive(std::move(event));
    }

    void receive(Event event) {
        const auto track = tracks_.find(event.partition);
        if (lost_ || track == tracks_.end() || track->second.receive(std::move(event), now())) return;
        requests_.erase(track->first);
        recover(track->second, {"COMPACTED", "the partition went back to an earlier revision"});
    }

    void recover(Track& track, const Refusal& loss) {
        if (!track.recover(loss.details)) lost_ = loss;
    }

    void finish(std::uint32_t partition, Replies& replies) {
        auto& track = tracks_.at(partition);
        if (replies.succeeded && replies.end.partitions == layout_.partitions) {
            const bool has_replied = !replied_.insert(partition).second;
            const auto prefix = client_.prefix(plane(track));
            std::vector<Event> events;
            events.reserve(replies.samples.size());
            for (auto& sample : replies.samples) events.push_back(decode_event(std::move(sample), prefix));
            const bool has_missed = !events.empty() && track.phase() == Phase::following && has_replied;
            track.replied(std::move(events), replies.end);
            if (has_missed) avoid_packs();
            return;
        }
        if (replies.is_refused("COMPACTED")) return recover(track, *replies.refusal);
        track.failed(now());
        if (lookup_) return;
        failed_key_ = client_.key(plane(track), partition, pattern_);
        failure_ = replies.succeeded || replies.is_refused("WRONG_PARTITION") ? repartitioning() : replies.refusal;
        lookup_.emplace(client_.channel(), client_.meta_key(), Request(), client_.attempt_timeout(), signal_);
    }

    /// Subscribes to single events if no pack has ever arrived. The access rules of a router may allow only those.
    void avoid_packs() {
        if (packs_.empty() || has_received_pack_) return;
        packs_.clear();
        subscribe();
    }

    /// Follows a new layout, or throws the cause of a failed request unless that is temporary.
    void explain_failure(const Replies& meta) {
        // A node may not know a new collection yet.
        missing_ = meta.is_refused("NO_COLLECTION") ? missing_ + 1 : 0;
        if (missing_ > 3) throw_refusal(*meta.refusal);
        const auto layout = meta.succeeded ? Layout(decode_json(meta.samples.front())) : layout_;
        if (layout != layout_) {
            layout_ = layout;
            if (lists_) return list_all();
            lost_ = layout_changed();
            return;
        }
        // The check of the roles blocks, so it is skipped while the node does not reply.
        if (!failure_ && meta.succeeded) failure_ = client_.recheck_permission("query", failed_key_, unlimited);
        if (failure_ && !failure_->retry) throw_refusal(*failure_);
    }

    Client client_;
    std::string pattern_;
    Layout layout_;
    bool lists_ = false;
    /// Whether the first list is incomplete. No change is returned before all of its values.
    bool is_starting_ = false;

    std::shared_ptr<Signal> signal_ = std::make_shared<Signal>();
    std::shared_ptr<Mailbox> live_ = std::make_shared<Mailbox>(signal_, max_event_bytes);
    std::shared_ptr<void> subscription_;
    /// The last chunks of the subscribed key, if the events arrive in packs.
    std::string packs_;
    bool has_received_pack_ = false;
    /// The partitions that have answered a request. The first replay of a resumed watch shows no lost event.
    std::set<std::uint32_t> replied_;
    std::uint64_t moves_ = 0;
    std::deque<Step> ready_;
    std::map<std::uint32_t, Track> tracks_;
    std::map<std::uint32_t, Attempt> requests_;
    /// The position after the events that were returned.
    Position position_;
    /// Thrown once `ready_` is empty.
    std::optional<Refusal> lost_;

    /// A query of the layout, and the failure that it may explain.
    std::optional<Attempt> lookup_;
    std::string failed_key_;
    std::optional<Refusal> failure_;
    int missing_ = 0;
};

}  // namespace odgm::detail
