//! A counter on several servers, with members in Rust.
//!
//!     counter FILE ID      run a server
//!     counter FILE add N   add to the counter and print its value

mod oarlock;

use oarlock::*;
use std::collections::HashMap;
use std::ffi::{CStr, CString};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::{env, process, ptr, slice, str, thread};

type Outcome<T> = Result<T, String>;

/// Converts a status into a Result that carries the library's error message.
fn check(status: i32) -> Outcome<()> {
    if status == 0 {
        return Ok(());
    }
    Err(unsafe { CStr::from_ptr(oar_last_error()) }.to_string_lossy().into_owned())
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

fn serve(config: Opaque, id: u64) -> Outcome<()> {
    let mut handle = ptr::null_mut();
    let application = b"counter\0".as_ptr().cast();
    let options = ServerOptions { flags: SERVER_PULL, pull_flags: PULL_RESULTS_REPEAT, application, ..init() };
    check(unsafe { oar_server_open(config, id, &options, &mut handle) })?;
    let server = Server(handle);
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
        // An error ends the process, and its threads with it.
        if let Err(text) = check(unsafe { oar_server_start(server.0) }).and_then(|()| check(unsafe { oar_server_wait_stopped(server.0, FOREVER) })) {
            eprintln!("{text}");
            process::exit(1);
        }
    });
    Ok(())
}

fn add(config: Opaque, n: &str) -> Outcome<()> {
    let (mut client, mut result, mut len) = (ptr::null_mut(), ptr::null_mut(), 0);
    unsafe {
        check(oar_client_open(config, ptr::null_mut(), &mut client))?;
        check(oar_client_propose(client, ptr::null_mut(), n.as_ptr(), n.len(), 10 * SECOND, &mut result, &mut len))?;
        println!("{}", String::from_utf8_lossy(bytes(result.cast(), len)));
        oar_free(result);
    }
    Ok(())
}

fn run(arguments: &[String]) -> Outcome<()> {
    let mut config = ptr::null_mut();
    let file = arguments.get(1).ok_or("usage: counter FILE ID, or counter FILE add N")?;
    check(unsafe { oar_config_load_file(CString::new(file.as_str()).map_err(|e| e.to_string())?.as_ptr(), &mut config) })?;
    match &arguments[2..] {
        [id] => serve(config, id.parse().map_err(|_| format!("{id} is not a valid server id"))?),
        [what, n] if what == "add" => add(config, n),
        _ => Err("usage: counter FILE ID, or counter FILE add N".into()),
    }
}

fn main() {
    if let Err(text) = run(&env::args().collect::<Vec<_>>()) {
        eprintln!("{text}");
        process::exit(1);
    }
}
