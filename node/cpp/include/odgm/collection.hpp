// The operations on the objects of a collection.
#pragma once

#include "listing.hpp"
#include "lock.hpp"
#include "queue.hpp"
#include "watch.hpp"
#include "write.hpp"

namespace odgm {

/// A collection of a `Grid`. A key is `object` or `object/entry`. A write is durable once it returns, and runs at most
/// once. Any thread may use a collection, but no zenoh callback, because its calls wait for zenoh.
/// `get`, `watch` and the writes also accept the own name of a captured key, such as `fleet/amr-7/battery`.
class Collection {
public:
    /// Returns nothing if the key has no value.
    std::optional<Item> get(const std::string& key) const {
        const auto stored = resolve(key);
        auto item = get_stored(stored);
        return item ? item : get_earlier(key, stored);
    }

    /// Returns the key under which a captured zenoh key is stored, for patterns and ranges.
    std::string stored_key(const std::string& name) const {
        for (const auto& whole : {name, client_.collection() + "/" + name}) {
            if (auto stored = client_.layout(max_capture_age).stored_key(whole)) return *stored;
        }
        detail::invalid_key("key", name, "be captured by the collection " + client_.collection());
    }

    /// Returns the own name of the key of an item or an event, or nothing if it is not a captured key.
    std::optional<std::string> captured_key(const std::string& key) const {
        for (const auto& capture : client_.layout(max_capture_age).captures) {
            if (auto name = capture.own_name(key)) return name;
        }
        return std::nullopt;
    }

    /// Returns the captured keys that match a zenoh key expression and the filters, by their own names. The item of a
    /// series is its newest sample.
    std::map<std::string, Item> captured(const std::string& keys = "**", const std::vector<Filter>& where = {}) const {
        detail::check_expression("keys", keys);
        std::map<std::string, Item> items;
        const auto layout = client_.fetch_layout();
        for (const auto& capture : layout.captures) {
            if (!capture.intersects(keys)) continue;
            for_each(capture.pattern(keys, layout.is_series), {where}, [&](Item item) {
                const auto name = capture.own_name(item.key);
                if (!name || !detail::keys_intersect(keys, *name)) return;
                // With a filter, the list has the sample that the node has examined.
                auto found = layout.is_series && where.empty() ? get_stored(item.key) : std::optional(std::move(item));
                if (found && found->encoding != "odgm/no-value") items.emplace(*name, std::move(*found));
            });
        }
        return items;
    }

    Written put(const std::string& key, Value value, const WriteOptions& options = {}) const {
        return detail::decode_written(write(key, {{"op", "put"}}, std::move(value), options));
    }

    /// Deletes an object with its entries, or one entry. Succeeds if there is nothing to delete.
    Written erase(const std::string& key, const WriteOptions& options = {}) const {
        return detail::decode_written(write(key, {{"op", "delete"}}, std::nullopt, options));
    }

    /// Applies a JSON merge patch (RFC 7396), given as JSON or as its text. An absent key is created.
    Written merge(const std::string& key, Value patch, const WriteOptions& options = {}) const {
        return detail::decode_written(write(key, {{"op", "merge"}}, std::move(patch), options));
    }

    /// Refuses `{"a", 1}`, a likely mistake for `{{"a", 1}}`. It is an array, which would replace the whole value.
    Written merge(const std::string& key, Json::initializer_list_t members, const WriteOptions& options = {}) const {
        const Json patch(members);
        if (!patch.is_object()) detail::invalid(R"(a braced patch must be an object, such as {{"name", 1}})");
        return merge(key, Value(patch), options);
    }

    /// Adds to an integer, and returns the new value. An absent value counts as 0.
    std::int64_t increment(const std::string& key, std::int64_t by = 1, const WriteOptions& options = {}) const {
        const auto reply = write(key, {{"op", "increment"}, {"by", std::to_string(by)}}, std::nullopt, options);
        return detail::decimal<std::int64_t>(reply.payload);
    }

    /// Sets a new time to live, or removes it with `unlimited`. Throws `NOT_FOUND` if the key has no value.
    Written touch(const std::string& key, Duration ttl, const WriteOptions& options = {}) const {
        const auto text = ttl == unlimited ? "none" : detail::millis(ttl);
        return detail::decode_written(write(key, {{"op", "touch"}, {"ttl", text}}, std::nullopt, options));
    }

    /// Returns the keys that match a pattern: `*` for objects, `**` with entries, `r$*` for a prefix.
    /// They are in the order of their ids and entry names. Each page is a separate consistent view.
    std::vector<Item> list(const std::string& pattern = "*", const ListOptions& options = {}) const {
        std::vector<Item> items;
        for_each(pattern, options, [&](Item item) { items.push_back(std::move(item)); });
        return items;
    }

    /// Like `list`, but holds only one page of each partition in memory.
    void for_each(const std::string& pattern, const ListOptions& options,
                  const std::function<void(Item)>& visit) const {
        const auto stored = resolve(pattern);
        const auto earlier = get_earlier(pattern, stored);
        detail::Listing(client_, earlier && !get_stored(stored) ? earlier->key : resolve_pattern(pattern), options).run(visit);
    }

    /// By default, watches the changes after this call.
    Watch watch(const std::string& pattern = "**", const WatchOptions& options = {}) const {
        return {client_, resolve_pattern(pattern), options};
    }

    /// Waits for a lock, also through outages. It is not reentrant. Throws `EXISTS` if the object holds data.
    Lock lock(const std::string& name, const LockOptions& options = {}) const {
        return Lock(detail::Contender(client_, name, options).acquire());
    }

    /// Claims the oldest unclaimed object of a partition, or returns nothing if there is none in time.
    [[nodiscard]] std::optional<Claim> claim(const ClaimOptions& options = {}) const {
        auto held = detail::Search(client_, options).run();
        if (!held) return std::nullopt;
        if (options.renew) held->keep();
        return Claim(std::move(held));
    }

    /// Returns the objects that were set aside after `max_attempts`.
    std::vector<Failure> failed() const {
        std::vector<Failure> failures;
        for_each("*/claim.failed", {}, [&](const Item& item) { failures.push_back(detail::decode_failure(item)); });
        return failures;
    }

    /// Returns an object that was set aside to the queue, with its attempts reset. Throws `NOT_FOUND` for any other.
    void put_back(const std::string& key) const { erase(key + "/claim.failed", if_present()); }

private:
    friend class Grid;
    explicit Collection(detail::Client client) : client_(std::move(client)) {}

    detail::Message write(const std::string& key, detail::Parameters parameters, std::optional<Value> value,
                          const WriteOptions& options) const {
        auto request = detail::write_request(std::move(parameters), std::move(value), options);
        const auto op = request.parameters.at("op");
        const bool replaces = op == "put" && !(options.if_revision || options.if_created || options.if_claim ||
                                               options.if_absent || options.if_present);
        auto stored = resolve(key);
        detail::check_key(stored);
        if (op == "put" && stored != key && client_.layout().is_series && client_.layout().formats < 8) {
            throw Refused({"UNSUPPORTED", "a put adds a sample to a series only once the upgrade to 0.5 is finalized"});
        }
        const auto earlier = get_earlier(key, stored);
        if (earlier && !replaces && !get_stored(stored)) stored = earlier->key;
        auto reply = client_.command(stored, std::move(request));
        if (earlier && stored != earlier->key) client_.command(earlier->key, {detail::Parameters{{"op", "delete"}}});
        return reply;
    }

    static std::ptrdiff_t depth_of(const std::string& key) { return std::count(key.begin(), key.end(), '/'); }

    std::optional<Item> get_stored(const std::string& key) const {
        detail::check_key(key);
        return client_.get(key);
    }

    /// Returns the stored key of an own name, and any other key as it is. docs/build/capture.md has the rule.
    std::string resolve(const std::string& name) const {
        const auto depth = depth_of(name);
        if (depth == 0 || detail::contains(name, '*') || (depth == 1 && name.find('%') < name.find('/'))) return name;
        auto layout = client_.layout();
        // During an outage, the request itself reports the failure.
        detail::best_effort([&] { layout = client_.with_timeout(client_.attempt_timeout()).layout(max_capture_age); });
        if (auto stored = layout.stored_key(name)) return *stored;
        if (depth == 1 && detail::is_stored_entry(name.substr(name.find('/') + 1))) return name;
        return layout.stored_key(client_.collection() + "/" + name).value_or(name);
    }

    /// Like `resolve`, for a list or a watch. The name of a series stands for its samples.
    std::string resolve_pattern(const std::string& pattern) const {
        const auto stored = resolve(pattern);
        return stored != pattern && client_.layout().is_series ? stored + "/*" : stored;
    }

    /// Versions before 0.5 stored a name of two parts as an entry, which stands in until the captured key has a value.
    std::optional<Item> get_earlier(const std::string& name, const std::string& stored) const {
        const auto head = client_.collection() + "/";
        const auto key = depth_of(name) == 2 && name.rfind(head, 0) == 0 ? name.substr(head.size()) : name;
        if (name == stored || depth_of(key) != 1 || detail::is_stored_entry(key.substr(key.find('/') + 1)) ||
            resolve(key) != stored) {
            return std::nullopt;
        }
        for (const auto& capture : client_.layout().captures) {
            if (capture.own_name(key)) return std::nullopt;
        }
        try {
            return get_stored(key);
        } catch (const Refused& error) {
            if (error.code() != "FORBIDDEN" && error.code() != "INVALID_KEY") throw;
            return std::nullopt;
        }
    }

    static constexpr Duration max_capture_age = std::chrono::seconds(5);

    detail::Client client_;
};

}  // namespace odgm
