//! Frames that are longer than one page.

use super::*;

#[test]
fn jumbo_frames_are_guarded_natively_where_the_kernel_can() {
    let Some(cable) = Cable::new() else { return };
    [&*cable.near, &cable.far].iter().for_each(|machine| machine.ip("link set eth0 mtu 9001"));
    let guard = guard(Mode::Enforce, 0);
    let is_new = aya::util::KernelVersion::current().expect("a version") >= aya::util::KernelVersion::new(5, 18, 0);
    assert_eq!(cable.attach(&guard, None).ok(), Some(if is_new { XdpMode::Native } else { XdpMode::Generic }));
    let mut frame = vec![0; 9000];
    Recipe::new(ip(STRANGER[0]), ip(NODE[0]), PEER_PORT, SYN).write(&mut frame);
    cable.send_bytes([frame].into_iter());
    until("the whole frame is counted", || packets(&guard, Class::Peer, Ruling::Stranger) == (1, 9000));
}
