//! The kernel half of the fast path: one object, a file per hook. The programs that a request passes, in this order: `adopt` (once per
//! datastore connection), `route`, the datastore, `reply`. `guard` is independent; `pause_receive` runs at adoption and release.
//! A client on this kernel meets `local_connect` once, and `local_request` before `route`.
#![no_std]
#![no_main]
#![feature(asm_experimental_arch)]

mod adopt;
mod client_shortcut;
mod count;
mod guard;
mod load;
mod local_connect;
mod local_queue;
mod local_request;
mod maps;
mod notify;
mod pause_receive;
mod reply;
mod route;

/// The kernel asks for it: helpers that read kernel memory are for GPL programs.
#[unsafe(link_section = "license")]
#[unsafe(no_mangle)]
static LICENSE: [u8; 4] = *b"GPL\0";

/// Nothing here panics: what could is masked or checked, and a verifier refuses the rest. The linker wants the symbol.
#[panic_handler]
fn panic(_: &core::panic::PanicInfo<'_>) -> ! {
    loop {}
}
