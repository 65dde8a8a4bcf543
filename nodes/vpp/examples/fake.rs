//! A fake VPP that forwards no packets, for testing programs: `cargo run --example fake -- SOCKET`

use std::env::args;
use std::error::Error;

use vpp_api_client::fake::Fake;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let fake = Fake::start(args().nth(1).ok_or("missing argument: the path of the API socket")?)?;
    println!("Press Ctrl+C to exit.");
    tokio::signal::ctrl_c().await?;
    for mistake in fake.mistakes() {
        println!("This would have harmed a real VPP: {mistake}");
    }
    Ok(())
}
