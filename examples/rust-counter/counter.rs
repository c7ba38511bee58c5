//! A counter on several servers, with members in Rust.
//!
//!     counter ID      run a server
//!     counter add N   add to the counter and print its value
//!
//! A configuration file before these arguments takes the place of `MEMBERS`.

mod oarlock;

use oarlock::*;
use std::collections::HashMap;
use std::ffi::{CStr, CString};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::{env, process, ptr, slice, str, thread};

const MEMBERS: [(u64, &str); 3] = [(1, "127.0.0.1:7101"), (2, "127.0.0.1:7102"), (3, "127.0.0.1:7103")];

type Outcome<T> = Result<T, String>;

/// Converts a status into a Result that carries the library's error message.
fn check(status: i32) -> Outcome<()> {
    if status == 0 {
        return Ok(());
    }
    Err(unsafe { CStr::from_ptr(oar_last_error()) }.to_string_lossy().into_owned())
}

fn c_string(text: &str) -> Outcome<CString> {
    CString::new(text).map_err(|e| e.to_string())
}

unsafe fn bytes<'a>(data: *const u8, len: usize) -> &'a [u8] {
    if len == 0 { &[] } else { unsafe { slice::from_raw_parts(data, len) } }
}

/// A server's handle, which every thread may use.
#[derive(Clone, Copy)]
struct Server(Opaque);
unsafe impl Send for Server {}
unsafe impl Sync for Server {}

impl Server {
    /// Performs work items of the given kinds until the server is closed. A panic fails the item, because the server
    /// would otherwise wait for it forever.
    fn work(&self, kinds: u32, mut execute: impl FnMut(&Work) -> Outcome<Vec<u8>>) -> Outcome<()> {
        loop {
            let mut work: Work = init();
            check(unsafe { oar_work_next(self.0, kinds, FOREVER, &mut work) })?;
            if work.kind == CLOSED {
                return Ok(());
            }
            let (status, data) = match catch_unwind(AssertUnwindSafe(|| execute(&work))) {
                Ok(Ok(data)) => (0, data),
                Ok(Err(text)) => (STATE_MACHINE, text.into_bytes()),
                Err(_) => (STATE_MACHINE, b"the state machine panicked".to_vec()),
            };
            check(unsafe { oar_work_done(self.0, work.id, status, data.as_ptr(), data.len()) })?;
        }
    }
}

/// Executes a batch. An invalid command counts as 0, on every server. The answer has the lengths of all results, and then the
/// results.
fn apply(value: &mut i64, entries: &[Entry]) -> Vec<u8> {
    let (mut lengths, mut results) = (Vec::new(), Vec::new());
    for entry in entries {
        let command = unsafe { bytes(entry.command, entry.command_len) };
        let add = str::from_utf8(command).ok().and_then(|text| text.parse::<i64>().ok()).unwrap_or(0);
        *value = value.wrapping_add(add);
        let result = value.to_string();
        lengths.extend((result.len() as u32).to_ne_bytes());
        results.extend(result.into_bytes());
    }
    lengths.extend(results);
    lengths
}

fn restore(reader: Opaque) -> Outcome<i64> {
    let (mut buffer, mut got) = ([0u8; 32], 0);
    check(unsafe { oar_reader_read(reader, buffer.as_mut_ptr(), buffer.len(), &mut got) })?;
    let text = str::from_utf8(&buffer[..got]).map_err(|e| e.to_string())?;
    text.strip_suffix('\n').and_then(|n| n.parse().ok()).ok_or(format!("{text:?} is not a snapshot of a counter"))
}

fn open(config: Option<Opaque>, id: u64) -> Outcome<Server> {
    let mut handle = ptr::null_mut();
    let application = b"counter\0".as_ptr().cast();
    let options = ServerOptions { flags: SERVER_PULL, pull_flags: PULL_RESULTS_REPEAT, application, ..init() };
    let (cluster, data_dir) = (c_string("counters")?, c_string(&format!("data/{id}"))?);
    let node = NodeOptions { id, cluster: cluster.as_ptr(), data_dir: data_dir.as_ptr(), ..init() };
    check(match config {
        None => unsafe { oar_server_open_node(&node, &options, &mut handle) },
        Some(config) => unsafe { oar_server_open(config, id, &options, &mut handle) },
    })?;
    Ok(Server(handle))
}

fn start_from_list(server: Server) -> Outcome<()> {
    let addresses = MEMBERS.iter().map(|(_, address)| c_string(address)).collect::<Outcome<Vec<_>>>()?;
    let members: Vec<Member> =
        MEMBERS.iter().zip(&addresses).map(|(&(id, _), address)| Member { id, address: address.as_ptr(), ..init() }).collect();
    check(unsafe { oar_server_run(server.0, members.as_ptr(), members.len(), 0) })
}

fn serve(config: Option<Opaque>, id: &str) -> Outcome<()> {
    let server = open(config, id.parse().map_err(|_| format!("{id} is not a valid server id"))?)?;
    let captured = Mutex::new(HashMap::new()); // the values of snapshots that are still to be written

    thread::scope(|threads| {
        threads.spawn(|| {
            let mut value = 0;
            server.work(APPLY | QUERY | SNAPSHOT_PREPARE | RESTORE, |work| {
                match work.kind {
                    APPLY => return Ok(apply(&mut value, unsafe { slice::from_raw_parts(work.entries, work.entry_count) })),
                    QUERY => return Ok(value.to_string().into_bytes()),
                    RESTORE => value = restore(work.reader)?,
                    _ => drop(captured.lock().unwrap().insert(work.id, value)),
                }
                Ok(Vec::new())
            })
        });
        threads.spawn(|| {
            server.work(SNAPSHOT_WRITE | SNAPSHOT_RELEASE, |work| {
                if work.kind == SNAPSHOT_WRITE {
                    let text = format!("{}\n", captured.lock().unwrap()[&work.snapshot]);
                    check(unsafe { oar_writer_write(work.writer, text.as_ptr(), text.len()) })?;
                } else {
                    captured.lock().unwrap().remove(&work.snapshot);
                }
                Ok(Vec::new())
            })
        });
        let started = match config {
            None => start_from_list(server),
            Some(_) => check(unsafe { oar_server_start(server.0) }),
        };
        // An error ends the process, and its threads with it.
        if let Err(text) = started.and_then(|()| check(unsafe { oar_server_wait_stopped(server.0, FOREVER) })) {
            eprintln!("{text}");
            process::exit(1);
        }
    });
    Ok(())
}

fn add(config: Option<Opaque>, n: &str) -> Outcome<()> {
    let servers = c_string(&MEMBERS.map(|(_, address)| address).join(","))?;
    let options = ClientOptions { servers: servers.as_ptr(), ..init() };
    let (mut client, mut result, mut len) = (ptr::null_mut(), ptr::null_mut(), 0);
    unsafe {
        check(match config {
            None => oar_client_open(ptr::null_mut(), &options, &mut client),
            Some(config) => oar_client_open(config, ptr::null(), &mut client),
        })?;
        check(oar_client_propose(client, ptr::null_mut(), n.as_ptr(), n.len(), 10 * SECOND, &mut result, &mut len))?;
        println!("{}", String::from_utf8_lossy(bytes(result.cast(), len)));
        oar_free(result);
    }
    Ok(())
}

fn load(file: &str) -> Outcome<Opaque> {
    let (path, mut config) = (c_string(file)?, ptr::null_mut());
    check(unsafe { oar_config_load_file(path.as_ptr(), &mut config) })?;
    Ok(config)
}

fn run(arguments: &[String]) -> Outcome<()> {
    match arguments {
        [_, id] => serve(None, id),
        [_, what, n] if what == "add" => add(None, n),
        [_, file, id] => serve(Some(load(file)?), id),
        [_, file, what, n] if what == "add" => add(Some(load(file)?), n),
        _ => Err("usage: counter [FILE] ID, or counter [FILE] add N".into()),
    }
}

fn main() {
    if let Err(text) = run(&env::args().collect::<Vec<_>>()) {
        eprintln!("{text}");
        process::exit(1);
    }
}
