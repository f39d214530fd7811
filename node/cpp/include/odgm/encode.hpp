// Validates arguments, and converts them to the syntax of the protocol.
#pragma once

#include <map>

#include "session.hpp"

namespace odgm::detail {

using Parameters = std::map<std::string, std::string>;

inline bool contains(std::string_view text, char character) { return text.find(character) != std::string_view::npos; }

inline std::vector<std::string> split(const std::string& text, char separator) {
    std::vector<std::string> parts(1);
    for (const char character : text) {
        if (character == separator) {
            parts.emplace_back();
        } else {
            parts.back() += character;
        }
    }
    return parts;
}

inline std::string hex(std::string_view bytes) {
    constexpr std::string_view digits = "0123456789abcdef";
    std::string text;
    for (const char character : bytes) {
        const std::size_t byte = static_cast<unsigned char>(character);
        text += {digits[byte / 16], digits[byte % 16]};
    }
    return text;
}

inline std::string join(const Parameters& parameters) {
    std::string text;
    for (const auto& [name, value] : parameters) {
        text.append(text.empty() ? "" : ";").append(name).append("=");
        for (const char c : value) {
            const bool is_plain = (c >= 'a' && c <= 'z') || (c >= '0' && c <= '9') || contains("-_.~", c);
            text += is_plain ? std::string(1, c) : "%" + hex({&c, 1});
        }
    }
    return text;
}

inline std::string millis(Duration duration) { return std::to_string(duration.count()) + "ms"; }

/// Returns whether `text` is 1 to `max_bytes` bytes of UTF-8 without ASCII control characters.
inline bool is_text(const std::string& text, std::size_t max_bytes) {
    const auto is_control = [](unsigned char byte) { return byte < 0x20 || byte == 0x7f; };
    if (text.empty() || text.size() > max_bytes || std::any_of(text.begin(), text.end(), is_control)) return false;
    try {
        return !Json(text).dump().empty();
    } catch (const Json::type_error&) {
        return false;
    }
}

[[noreturn]] inline void invalid_key(const std::string& what, const std::string& text, const std::string& rule) {
    const auto shown = Json(text.substr(0, 80)).dump(-1, ' ', false, Json::error_handler_t::replace);
    throw Refused({"INVALID_KEY", "invalid " + what + " " + shown + ": must " + rule});
}

inline void check_collection(const std::string& name) {
    if (name.empty() || name.size() > 63 || contains("_-", name[0]) ||
        name.find_first_not_of("abcdefghijklmnopqrstuvwxyz0123456789_-") != std::string::npos) {
        invalid_key("collection name", name, "match [a-z0-9][a-z0-9_-]{0,62}");
    }
}

/// Checks an object id or an entry name.
inline void check_name(const std::string& name) {
    if (!is_text(name, 255) || name[0] == '@' || name.find_first_of("/*$?#") != std::string::npos) {
        invalid_key("name", name, "be 1 to 255 bytes of UTF-8 without a leading @, control characters or / * $ ? #");
    }
}

inline void check_key(const std::string& key) {
    const auto names = split(key, '/');
    if (names.size() > 2) invalid_key("key", key, "be OBJECT or OBJECT/ENTRY");
    for (const auto& name : names) check_name(name);
}

inline void check_expression(const std::string& what, const std::string& text) {
    if (!is_text(text, 1024) || !is_key_expression(text)) {
        invalid_key(what, text, "be a canonical zenoh key expression of at most 1024 bytes");
    }
}

/// Checks a pattern of keys, such as `*`, `r$*` or `alice/**`.
inline void check_pattern(const std::string& pattern) {
    check_expression("pattern", pattern);
    int names = 0;
    for (const auto& chunk : split(pattern, '/')) {
        if (chunk != "**" && ++names > 2) invalid_key("pattern", pattern, "have at most two parts, OBJECT/ENTRY");
        if (!contains(chunk, '*') || chunk[0] == '@') check_name(chunk);
    }
}

/// Checks the time to live of a lock or a claim.
inline void check_ttl(Duration ttl) {
    if (ttl < 1ms || ttl > 24h * 365) invalid("ttl must be 1 ms to 365 days, not " + millis(ttl));
}

inline std::string object_of(const std::string& key) { return key.substr(0, key.find('/')); }

/// Returns a string that sorts as the key does in a list: by object id, then by entry name.
inline std::string key_order(std::string key) {
    std::replace(key.begin(), key.end(), '/', '\0');
    return key;
}

}  // namespace odgm::detail
