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
class Collection {
public:
    /// Returns nothing if the key has no value.
    std::optional<Item> get(const std::string& key) const {
        detail::check_key(key);
        return client_.get(key);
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
    /// Each partition is listed in turn, in key order. Each page is a separate consistent view.
    std::vector<Item> list(const std::string& pattern = "*", const ListOptions& options = {}) const {
        std::vector<Item> items;
        for_each(pattern, options, [&](Item item) { items.push_back(std::move(item)); });
        return items;
    }

    /// Like `list`, but holds only one page in memory.
    void for_each(const std::string& pattern, const ListOptions& options,
                  const std::function<void(Item)>& visit) const {
        detail::Listing(client_, pattern, options).run(visit);
    }

    /// By default, watches the changes after this call.
    Watch watch(const std::string& pattern = "**", const WatchOptions& options = {}) const {
        return {client_, pattern, options};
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
        detail::check_key(key);
        return client_.command(key, detail::write_request(std::move(parameters), std::move(value), options));
    }

    detail::Client client_;
};

}  // namespace odgm
