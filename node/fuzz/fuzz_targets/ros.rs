#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    (odgm_node_fuzz::ROS.run)(input);
});
