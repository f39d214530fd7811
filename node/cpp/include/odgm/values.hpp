// The values that calls accept and return.
#pragma once

#include <cmath>
#include <cstdint>
#include <optional>
#include <string_view>
#include <type_traits>
#include <vector>

#include "wait.hpp"

namespace odgm {
namespace detail {

/// Refuses what `Json::dump` would corrupt. It writes NaN as `null`, which deletes the member in a merge.
inline void check_json(const Json& json) {
    if (json.is_discarded()) invalid("the JSON value is the result of a failed parse");
    if (json.is_number_float() && !std::isfinite(json.get<double>())) invalid("JSON cannot hold NaN or infinity");
    if (!json.is_structured()) return;
    for (const auto& member : json) check_json(member);
}

}  // namespace detail

/// A value to store: a string as text, a vector of bytes as it is, and `Json`, numbers and braced lists as JSON.
struct Value {
    std::string bytes;
    std::string encoding = "text/plain";

    Value(const char* text) {
        if (text == nullptr) detail::invalid("the text must not be a null pointer");
        bytes = text;
    }
    Value(std::nullptr_t) : Value(Json()) {}
    Value(std::string text) : bytes(std::move(text)) {}
    Value(std::string_view text) : bytes(text) {}
    Value(const std::vector<std::uint8_t>& data) : bytes(data.begin(), data.end()), encoding("zenoh/bytes") {}
    Value(Json::initializer_list_t list) : Value(Json(list)) {}
    template <class Number, std::enable_if_t<std::is_arithmetic_v<Number>, int> = 0>
    Value(Number number) : Value(Json(number)) {}
    Value(const Json& json) : encoding("application/json") {
        detail::check_json(json);
        try {
            bytes = json.dump();
        } catch (const Json::exception& error) {
            detail::invalid(error.what());
        }
    }
};

/// The state of an object after a write.
struct Written {
    /// The partition's revision of the last change to the object.
    std::uint64_t revision = 0;
    /// The revision of the first change to the object.
    std::uint64_t created_revision = 0;
    /// The number of changes to the object.
    std::uint64_t version = 0;
    /// When the key expires, or 0 if it never does.
    std::uint64_t expires_unix_ms = 0;
    /// Revisions are comparable only within one incarnation.
    std::string incarnation;
};

/// A key with its value. The revisions and the version are those of its object.
struct Item : Written {
    /// `object` or `object/entry`.
    std::string key;
    /// Text or any other bytes.
    std::string value;
    /// `odgm/no-value` for a listed object that has only entries.
    std::string encoding;
    std::string attachment;
    std::uint32_t partition = 0;
    /// When the value was committed.
    std::chrono::system_clock::time_point time;

    /// Throws `Json::exception` if the value is not JSON.
    Json json() const { return Json::parse(value); }
};

/// A committed change of a key. `revision` is that of the change.
struct Event : Item {
    bool deleted = false;
    /// Marks a current value, or a key that a new list lacks. The changes before it are unknown.
    bool listed = false;
};

}  // namespace odgm
