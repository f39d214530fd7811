// Decodes replies and events. Malformed input is an `Error` with the code `BAD_REPLY`.
#pragma once

#include <charconv>

#include "encode.hpp"

namespace odgm::detail {

[[noreturn]] inline void bad_reply(const std::string& problem) { throw Error({"BAD_REPLY", problem}); }

template <class Integer>
Integer decimal(const std::string& text) {
    Integer number = 0;
    const auto* end = text.data() + text.size();
    const auto result = std::from_chars(text.data(), end, number);
    if (result.ec != std::errc() || result.ptr != end) bad_reply("expected an integer");
    return number;
}

inline Json decode_json(const Message& message) { return Json::parse(message.payload, nullptr, false); }

/// Returns a member of a JSON object, or `absent`.
template <class Type>
Type field(const Json& object, const std::string& name, const Type& absent = {}) {
    try {
        return object.value(name, absent);
    } catch (const Json::exception& error) {
        bad_reply("failed to read " + name + ": " + error.what());
    }
}

inline Refusal decode_refusal(const Json& body) {
    return {field<std::string>(body, "code"), field<std::string>(body, "message"), field<bool>(body, "retry"),
            field<std::string>(body, "applied") != "no", body};
}

/// The last reply to a list or a replay.
struct End {
    std::uint32_t partitions = 0;
    std::uint64_t revision = 0, count = 0;
    std::string incarnation;
    /// Empty after the last page of a list.
    std::string next;
};

inline End decode_end(const Json& body) {
    return {field<std::uint32_t>(body, "partitions"), field<std::uint64_t>(body, "revision"),
            field<std::uint64_t>(body, "count"), field<std::string>(body, "incarnation"),
            field<std::string>(body, "next")};
}

/// Reads the serialization of zenoh-ext.
class Reader {
public:
    explicit Reader(std::string_view data) : data_(data) {}

    std::uint64_t byte() { return static_cast<unsigned char>(take(1)[0]); }

    std::uint64_t integer() {
        std::uint64_t number = 0;
        for (unsigned shift = 0; shift < 64; shift += 8) number |= byte() << shift;
        return number;
    }

    std::uint64_t length() {
        std::uint64_t size = 0;
        for (unsigned shift = 0; shift < 64; shift += 7) {
            const auto part = byte();
            size |= (part & 0x7fU) << shift;
            if (part < 0x80) break;
        }
        return size;
    }

    std::string_view sequence() { return take(length()); }

    /// Returns a sequence with its length prefix.
    std::string_view prefixed_sequence() {
        const auto before = data_;
        sequence();
        return before.substr(0, before.size() - data_.size());
    }

    std::string_view take(std::uint64_t size) {
        if (size > data_.size()) bad_reply("the reply is truncated");
        const auto taken = data_.substr(0, static_cast<std::size_t>(size));
        data_.remove_prefix(taken.size());
        return taken;
    }

private:
    std::string_view data_;
};

/// Fills in `written`, and returns the writer's attachment.
inline std::string_view decode_attachment(const Message& sample, Written& written) {
    Reader reader(sample.attachment);
    if (reader.byte() != 1) bad_reply("the attachment has an unknown format");
    written = {reader.integer(), reader.integer(), reader.integer(), reader.integer(), hex(reader.sequence())};
    return reader.sequence();
}

inline Written decode_written(const Message& sample) {
    Written written;
    decode_attachment(sample, written);
    return written;
}

/// `prefix` is the part of the key before the partition.
inline Item decode_item(Message sample, const std::string& prefix) {
    const auto slash = sample.key.find('/', prefix.size());
    if (slash == std::string::npos) bad_reply("the key has no object");
    Item item;
    item.attachment = decode_attachment(sample, item);
    item.partition = decimal<std::uint32_t>(sample.key.substr(prefix.size(), slash - prefix.size()));
    item.key = sample.key.substr(slash + 1);
    item.value = std::move(sample.payload);
    item.encoding = std::move(sample.encoding);
    const std::chrono::seconds seconds(sample.time_ntp64 >> 32U);
    const std::chrono::nanoseconds fraction(((sample.time_ntp64 & 0xffffffffU) * 1'000'000'000) >> 32U);
    item.time += std::chrono::floor<std::chrono::system_clock::duration>(seconds + fraction);
    return item;
}

inline Event decode_event(Message sample, const std::string& prefix) {
    const bool deleted = sample.kind == Z_SAMPLE_KIND_DELETE;
    return {decode_item(std::move(sample), prefix), deleted};
}

}  // namespace odgm::detail
