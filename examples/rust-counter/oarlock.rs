//! The part of `oarlock.h` that this program uses.

use std::ffi::{c_char, c_void};

pub const FOREVER: i64 = -1;
pub const SECOND: i64 = 1_000_000_000;
pub const STATE_MACHINE: i32 = 400; // OAR_ERR_STATE_MACHINE

pub const SERVER_PULL: u32 = 1;
pub const PULL_RESULTS_REPEAT: u32 = 32;

pub const APPLY: u32 = 1;
pub const QUERY: u32 = 2;
pub const SNAPSHOT_PREPARE: u32 = 4;
pub const SNAPSHOT_WRITE: u32 = 8;
pub const SNAPSHOT_RELEASE: u32 = 16;
pub const RESTORE: u32 = 32;
pub const CLOSED: u32 = 0x8000_0000;

/// A handle, or another pointer that only the library dereferences. Handles may be used on every thread.
pub type Opaque = *mut c_void;

#[repr(C)]
pub struct Entry {
    pub index: u64,
    pub term: u64,
    pub time: i64,
    pub command: *const u8,
    pub command_len: usize,
    pub reserved: u64,
}

#[repr(C)]
pub struct Work {
    pub struct_size: u32,
    pub kind: u32,
    pub id: u64,
    pub group: u64,
    pub entries: *const Entry,
    pub entry_count: usize,
    pub data: *const u8,
    pub data_len: usize,
    pub snapshot: u64,
    pub writer: Opaque,
    pub reader: Opaque,
    pub index: u64,
    pub time: i64,
    pub records: Opaque,
    pub record_count: usize,
    pub flags: u32,
    pub reserved: u32,
}

#[repr(C)]
pub struct ServerOptions {
    pub struct_size: u32,
    pub flags: u32,
    pub machine: Opaque,
    pub machine_user_data: Opaque,
    pub pull_flags: u32,
    pub reserved: u32,
    pub log: Opaque,
    pub log_user_data: Opaque,
    pub log_destroy: Opaque,
    pub log_levels: *const c_char,
    pub program: u64,
    pub result_bytes_max: u64,
    pub application: *const c_char,
}

#[repr(C)]
pub struct NodeOptions {
    pub struct_size: u32,
    pub flags: u32,
    pub id: u64,
    pub cluster: *const c_char,
    pub data_dir: *const c_char,
    pub address: *const c_char,
    pub listen: *const c_char,
    pub client_address: *const c_char,
    pub tls_certificate: *const c_char,
    pub tls_key: *const c_char,
    pub tls_authorities: *const c_char,
    pub settings: *const *const c_char,
    pub setting_count: usize,
}

#[repr(C)]
pub struct Member {
    pub struct_size: u32,
    pub roles: u32,
    pub id: u64,
    pub store: [u8; 16],
    pub address: *const c_char,
}

#[repr(C)]
pub struct ClientOptions {
    pub struct_size: u32,
    pub flags: u32,
    pub servers: *const c_char,
    pub group: u64,
    pub outstanding_max: u32,
    pub reserved: u32,
    pub outstanding_bytes_max: u64,
    pub response_bytes_max: u64,
    pub dial_timeout: i64,
    pub silence_max: i64,
    pub backoff_min: i64,
    pub backoff_max: i64,
    pub close_timeout: i64,
}

/// Returns a zeroed struct with its size set, like `OAR_INIT`. All structs above begin with their size.
pub fn init<T>() -> T {
    unsafe {
        let mut made = std::mem::MaybeUninit::<T>::zeroed();
        *made.as_mut_ptr().cast::<u32>() = std::mem::size_of::<T>() as u32;
        made.assume_init()
    }
}

#[link(name = "oarlock")]
extern "C" {
    pub fn oar_last_error() -> *const c_char;
    pub fn oar_free(memory: Opaque);
    pub fn oar_server_open_node(node: *const NodeOptions, options: *const ServerOptions, server: *mut Opaque) -> i32;
    pub fn oar_server_run(server: Opaque, members: *const Member, member_count: usize, flags: u32) -> i32;
    pub fn oar_config_load_file(path: *const c_char, config: *mut Opaque) -> i32;
    pub fn oar_server_open(config: Opaque, id: u64, options: *const ServerOptions, server: *mut Opaque) -> i32;
    pub fn oar_server_start(server: Opaque) -> i32;
    pub fn oar_server_wait_stopped(server: Opaque, timeout: i64) -> i32;
    pub fn oar_work_next(server: Opaque, kinds: u32, timeout: i64, work: *mut Work) -> i32;
    pub fn oar_work_done(server: Opaque, id: u64, status: i32, data: *const u8, data_len: usize) -> i32;
    pub fn oar_writer_write(writer: Opaque, bytes: *const u8, len: usize) -> i32;
    pub fn oar_reader_read(reader: Opaque, buffer: *mut u8, len: usize, got: *mut usize) -> i32;
    pub fn oar_client_open(config: Opaque, options: *const ClientOptions, client: *mut Opaque) -> i32;
    pub fn oar_client_propose(client: Opaque, options: Opaque, command: *const u8, len: usize, timeout: i64, result: *mut Opaque, result_len: *mut usize) -> i32;
}
