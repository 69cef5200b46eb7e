//! A proxy that delays all bytes by the same time, without limiting their rate.
use std::io::{Read, Result, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// Forwards connections from the port `from` to the port `to`, until the program ends.
pub fn forward(from: u16, to: u16, round_trip: Duration) -> Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, from))?;
    std::thread::spawn(move || {
        for near in listener.incoming().flatten() {
            // The member may not listen yet, and its peer tries again.
            let _ = TcpStream::connect((Ipv4Addr::LOCALHOST, to)).and_then(|far| {
                copy_late(near.try_clone()?, far.try_clone()?, round_trip / 2)?;
                copy_late(far, near, round_trip / 2)
            });
        }
    });
    Ok(())
}

fn copy_late(mut source: TcpStream, mut sink: TcpStream, delay: Duration) -> Result<()> {
    sink.set_nodelay(true)?;
    let (sender, chunks) = mpsc::channel();
    std::thread::spawn(move || {
        let mut chunk = vec![0; 64 << 10];
        while let Ok(len @ 1..) = source.read(&mut chunk)
            && sender.send((Instant::now(), chunk[..len].to_vec())).is_ok()
        {}
    });
    std::thread::spawn(move || {
        for (arrived, chunk) in chunks {
            std::thread::sleep(delay.saturating_sub(arrived.elapsed()));
            sink.write_all(&chunk)?;
        }
        sink.shutdown(Shutdown::Both)
    });
    Ok(())
}
