//! `test-broker [TOPIC[:PARTITIONS]]...` prints its address, and runs until its standard input is closed.

use std::error::Error;
use std::num::NonZeroU16;
use std::{env, io};

use test_broker::Broker;

fn main() -> Result<(), Box<dyn Error>> {
    let broker = Broker::start()?;
    for argument in env::args().skip(1) {
        let (topic, count) = argument.split_once(':').unwrap_or((&argument, "1"));
        let count = count.parse::<NonZeroU16>().ok().filter(|_| !topic.starts_with('-'));
        let count = count.ok_or("usage: test-broker [TOPIC[:PARTITIONS]]...")?;
        broker.create_topic(topic, count.get().into());
    }
    println!("{}", broker.address());
    io::copy(&mut io::stdin(), &mut io::sink())?;
    Ok(())
}
