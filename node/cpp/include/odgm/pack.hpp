// Packs, in which one message carries many rows of a list, or many changes.
#pragma once

#include "decode.hpp"

namespace odgm::detail {

/// The cluster format from which any list, and the events of a whole partition, can travel in packs.
inline constexpr std::uint32_t pack_formats = 8;

/// Returns the chunks after the partition at which the events of a pattern are published in packs, or none.
inline std::string event_packs(const std::string& pattern) {
    if (pattern == "**") return "@pack/keys";
    return pattern == "*" ? "@pack/objects" : "";
}

/// Returns the samples that a pack stands for. `name` ends its key; in a reply, that is the key of its last row.
inline std::vector<Message> unpack(const Message& pack, std::string name = "") {
    // The revision, the created revision, the version and the expiry.
    constexpr std::size_t numbers_bytes = 32;
    Reader shared(pack.attachment), rows(pack.payload);
    const std::string format(shared.take(1));
    shared.take(numbers_bytes);
    const auto incarnation = shared.prefixed_sequence();
    if (rows.byte() != 1) bad_reply("the pack has an unknown format");
    std::vector<Message> samples;
    for (auto count = rows.length(); count > 0; --count) {
        auto& sample = samples.emplace_back();
        sample.key = rows.sequence();
        sample.attachment.append(format).append(rows.take(numbers_bytes)).append(incarnation);
        sample.time_ntp64 = rows.integer();
        sample.kind = rows.byte() != 0 ? Z_SAMPLE_KIND_DELETE : Z_SAMPLE_KIND_PUT;
        sample.encoding = rows.sequence();
        if (sample.encoding.empty()) sample.encoding = "zenoh/bytes";
        sample.payload = rows.sequence();
        sample.attachment.append(rows.prefixed_sequence());
    }
    if (name.empty() && !samples.empty()) name = samples.back().key;
    const auto prefix = pack.key.substr(0, pack.key.size() - std::min(name.size(), pack.key.size()));
    if (prefix + name != pack.key) bad_reply("the key of a pack does not match its content");
    for (auto& sample : samples) sample.key.insert(0, prefix);
    return samples;
}

}  // namespace odgm::detail
