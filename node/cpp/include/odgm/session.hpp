// All calls of zenoh-c. Its callbacks only copy into a mailbox that they share, so a caller may leave at any time.
#pragma once

#include <zenoh.h>

#include <deque>
#include <limits>
#include <thread>

#include "fork.hpp"
#include "values.hpp"

namespace odgm::detail {

/// A copy of a sample or an error reply.
struct Message {
    z_sample_kind_t kind = Z_SAMPLE_KIND_PUT;
    bool is_error = false;
    std::string key, payload, encoding, attachment;
    std::uint64_t time_ntp64 = 0;
};

/// Maximum size of the events in each of the two queues of a watch. Those that are dropped are replayed later.
inline constexpr std::size_t max_event_bytes = 32U << 20U;
inline constexpr std::size_t event_overhead_bytes = 512;

/// A queue that never blocks zenoh. Beyond its capacity, it drops the oldest messages.
class Mailbox {
public:
    Mailbox(std::shared_ptr<Signal> signal, std::size_t capacity_bytes)
        : signal_(std::move(signal)), capacity_bytes_(capacity_bytes) {}

    void push(Message message) {
        const std::lock_guard guard(mutex_);
        bytes_ += weight(message);
        messages_.push_back(std::move(message));
        for (; bytes_ > capacity_bytes_; messages_.pop_front()) bytes_ -= weight(messages_.front());
        signal_->notify();
    }

    void end() {
        const std::lock_guard guard(mutex_);
        has_ended_ = true;
        signal_->notify();
    }

    bool has_ended() {
        const std::lock_guard guard(mutex_);
        return has_ended_;
    }

    /// Returns the messages that have arrived, and whether they are the last.
    std::pair<std::deque<Message>, bool> take() {
        const std::lock_guard guard(mutex_);
        bytes_ = 0;
        return {std::exchange(messages_, {}), has_ended_};
    }

private:
    static std::size_t weight(const Message& message) {
        return message.payload.size() + message.attachment.size() + event_overhead_bytes;
    }

    std::shared_ptr<Signal> signal_;
    std::size_t capacity_bytes_, bytes_ = 0;
    std::mutex mutex_;
    std::deque<Message> messages_;
    bool has_ended_ = false;
};

/// The context of a zenoh closure.
class Receiver {
public:
    explicit Receiver(std::shared_ptr<Mailbox> mailbox) : owner_(std::move(mailbox)) { mailbox_ = owner_.get(); }

    static void on_sample(z_loaned_sample_t* sample, void* self) noexcept { mailbox(self).push(copy(sample)); }

    static void on_reply(z_loaned_reply_t* reply, void* self) noexcept {
        mailbox(self).push(z_reply_is_ok(reply) ? copy(z_reply_ok(reply)) : copy(z_reply_err(reply)));
    }

    static void on_drop(void* self) noexcept {
        mailbox(self).end();
        delete static_cast<Receiver*>(self);
    }

private:
    static Mailbox& mailbox(void* self) { return *static_cast<Receiver*>(self)->mailbox_; }

    static std::string copy(const z_loaned_string_t* text) { return {z_string_data(text), z_string_len(text)}; }

    static std::string copy(const z_loaned_bytes_t* bytes) {
        if (bytes == nullptr) return {};
        std::string data(z_bytes_len(bytes), '\0');
        auto reader = z_bytes_get_reader(bytes);
        z_bytes_reader_read(&reader, reinterpret_cast<std::uint8_t*>(data.data()), data.size());
        return data;
    }

    static std::string copy(const z_loaned_encoding_t* encoding) {
        z_owned_string_t owned;
        z_encoding_to_string(encoding, &owned);
        auto text = copy(z_loan(owned));
        z_drop(z_move(owned));
        return text;
    }

    static Message copy(const z_loaned_sample_t* sample) {
        z_view_string_t key;
        z_keyexpr_as_view_string(z_sample_keyexpr(sample), &key);
        Message message;
        message.kind = z_sample_kind(sample);
        message.key = copy(z_loan(key));
        message.payload = copy(z_sample_payload(sample));
        message.encoding = copy(z_sample_encoding(sample));
        message.attachment = copy(z_sample_attachment(sample));
        if (const auto* time = z_sample_timestamp(sample)) message.time_ntp64 = z_timestamp_ntp64_time(time);
        return message;
    }

    static Message copy(const z_loaned_reply_err_t* error) {
        Message message;
        message.is_error = true;
        message.payload = copy(z_reply_err_payload(error));
        message.encoding = copy(z_reply_err_encoding(error));
        return message;
    }

    std::shared_ptr<Mailbox> owner_;
    /// Atomic for the thread sanitizer, which cannot see how zenoh passes the context to its threads.
    std::atomic<Mailbox*> mailbox_{};
};

inline bool is_key_expression(const std::string& text) { return z_keyexpr_is_canon(text.data(), text.size()) == Z_OK; }

/// The result refers to `text`.
inline z_view_keyexpr_t key_expression(const std::string& text) {
    z_view_keyexpr_t key;
    if (z_view_keyexpr_from_substr(&key, text.data(), text.size()) == Z_OK) return key;
    throw Refused({"INVALID_KEY", text + " is not a canonical zenoh key expression"});
}

inline bool key_includes(std::string pattern, const std::string& key) {
    auto size = pattern.size();
    if (z_keyexpr_canonize(pattern.data(), &size) != Z_OK) return false;
    pattern.resize(size);
    const auto outer = key_expression(pattern), inner = key_expression(key);
    return z_keyexpr_includes(z_loan(outer), z_loan(inner));
}

inline bool keys_intersect(const std::string& one, const std::string& other) {
    z_view_keyexpr_t first, second;
    return z_view_keyexpr_from_substr(&first, one.data(), one.size()) == Z_OK &&
           z_view_keyexpr_from_substr(&second, other.data(), other.size()) == Z_OK &&
           z_keyexpr_intersects(z_loan(first), z_loan(second));
}

/// What a query carries besides its selector.
struct Body {
    std::optional<Value> value{};
    std::string attachment{};
    z_priority_t priority = Z_PRIORITY_DATA;
    z_congestion_control_t congestion = Z_CONGESTION_CONTROL_BLOCK;
};

/// A borrowed session, or one that closes with its last copy.
class Session {
public:
    explicit Session(const z_loaned_session_t* session) : session_(session) {
        if (session == nullptr) invalid("the session must not be null");
        check_not_forked();
    }

    /// Returns nothing if no endpoint accepts the session. See `run_in_thread` for where it cannot run.
    static std::optional<Session> open(const Json& settings) {
        check_not_forked();
        z_owned_config_t config;
        if (zc_config_from_str(&config, Value(settings).bytes.c_str()) != Z_OK) return std::nullopt;
        const auto owned = share<z_owned_session_t>();
        if (z_open(owned.get(), z_move(config), nullptr) != Z_OK) return std::nullopt;
        Session session(z_loan(*owned));
        session.owner_ = owned;
        return session;
    }

    bool has_other_users() const { return owner_.use_count() > 1; }

    bool is_connected() const {
        bool has_node = false;
        const auto note = [](const z_id_t*, void* found) { *static_cast<bool*>(found) = true; };
        for (const auto visit : {z_info_peers_zid, z_info_routers_zid}) {
            z_owned_closure_zid_t closure;
            z_closure_zid(&closure, note, nullptr, &has_node);
            visit(session_, z_move(closure));
        }
        return has_node;
    }

    void check_open() const {
        check_not_forked();
        if (z_session_is_closed(session_)) throw Error({"CLOSED", "the zenoh session is closed"});
    }

    void get(const std::string& key, const std::string& parameters, const Body& body, Duration timeout,
             const std::shared_ptr<Mailbox>& replies) const {
        check_open();
        const auto expression = key_expression(key);
        z_get_options_t options;
        z_get_options_default(&options);
        options.consolidation = z_query_consolidation_none();
        options.priority = body.priority;
        options.congestion_control = body.congestion;
        options.timeout_ms = static_cast<std::uint64_t>(std::max(timeout, 1ms).count());
        z_owned_encoding_t encoding;
        z_owned_bytes_t payload, attachment;
        if (body.value) {
            check(z_encoding_from_str(&encoding, body.value->encoding.c_str()), "encode the value of", key);
            options.encoding = z_move(encoding);
            options.payload = fill(payload, body.value->bytes);
        }
        if (!body.attachment.empty()) options.attachment = fill(attachment, body.attachment);
        z_owned_closure_reply_t closure;
        z_closure_reply(&closure, Receiver::on_reply, Receiver::on_drop, new Receiver(replies));
        check(z_get(session_, z_loan(expression), parameters.c_str(), z_move(closure), &options), "query", key);
    }

    /// The subscription lasts as long as the result.
    std::shared_ptr<void> subscribe(const std::string& key, const std::shared_ptr<Mailbox>& samples) const {
        const auto expression = key_expression(key);
        auto subscriber = share<z_owned_subscriber_t>();
        z_owned_closure_sample_t closure;
        z_closure_sample(&closure, Receiver::on_sample, Receiver::on_drop, new Receiver(samples));
        check(z_declare_subscriber(session_, subscriber.get(), z_loan(expression), z_move(closure), nullptr),
              "subscribe to", key);
        return subscriber;
    }

private:
    /// Exit handlers and destructors of globals run without the thread-local storage that zenoh needs to block.
    template <class Work>
    static void run_in_thread(const Work& work) {
        std::thread(work).join();
    }

    template <class Owned>
    static std::shared_ptr<Owned> share() {
        auto* empty = new Owned;
        z_internal_null(empty);
        return std::shared_ptr<Owned>(empty, [](Owned* owned) {
            if (!is_forked()) best_effort([owned] { run_in_thread([owned] { z_drop(z_move(*owned)); }); });
            delete owned;
        });
    }

    static z_moved_bytes_t* fill(z_owned_bytes_t& bytes, const std::string& data) {
        z_bytes_copy_from_buf(&bytes, reinterpret_cast<const std::uint8_t*>(data.data()), data.size());
        return z_move(bytes);
    }

    void check(z_result_t result, const std::string& action, const std::string& key) const {
        if (result == Z_OK) return;
        check_open();
        throw Error({"ZENOH", "failed to " + action + " " + key + ": zenoh error " + std::to_string(result)});
    }

    const z_loaned_session_t* session_;
    std::shared_ptr<void> owner_;
};

}  // namespace odgm::detail
