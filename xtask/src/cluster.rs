//! `cargo xtask cluster 2dc×3racks×1`: starts a whole cluster on loopback addresses. Any node accepts requests. Ctrl-C
//! stops everything.

use std::fs;
use std::io::{self, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Result, bail, ensure};

use crate::children::{Children, Woken};
use crate::pool::ListenAddress;
use crate::run::{redis, until_it_answers};
use crate::{build, shell};

#[derive(clap::Args)]
pub struct Args {
    /// Datacenters × racks in each × nodes in each rack
    #[arg(default_value = "2dc×3racks×1")]
    shape: Shape,
    /// Fail if neither redis-server nor valkey-server is installed, instead of using the embedded datastores
    #[arg(long)]
    datastores: bool,
    /// Use the embedded datastores, which have no log
    #[arg(long, conflicts_with = "datastores")]
    embedded: bool,
    /// Send about 200 requests a second to each node
    #[arg(long)]
    load: bool,
    /// An additional line for every node's configuration, e.g. `--line "read_consistency: dc_quorum"`
    #[arg(long)]
    line: Vec<String>,
    /// Build with debug assertions
    #[arg(long)]
    debug: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Shape {
    datacenters: usize,
    racks: usize,
    nodes: usize,
}

impl FromStr for Shape {
    type Err = anyhow::Error;

    /// Three numbers, separated by anything that is not a digit.
    fn from_str(text: &str) -> Result<Shape> {
        let numbers: Vec<usize> =
            text.split(|letter: char| !letter.is_ascii_digit()).filter_map(|number| number.parse().ok()).collect();
        let [datacenters, racks, nodes] = numbers[..] else {
            bail!("say datacenters × racks × nodes, such as 2dc×3racks×1")
        };
        if [datacenters, racks, nodes].contains(&0) || datacenters * racks * nodes > 64 || racks > 9 || nodes > 20 {
            bail!("between 1 and 64 nodes, in at most 9 racks of 20 nodes");
        }
        Ok(Shape { datacenters, racks, nodes })
    }
}

/// One node of the cluster.
struct Member {
    name: String,
    datacenter: String,
    rack: String,
    host: String,
    token: u32,
}

impl Shape {
    fn members(self) -> Vec<Member> {
        let mut members = Vec::new();
        for datacenter in 1..=self.datacenters {
            for rack in 1..=self.racks {
                for node in 1..=self.nodes {
                    members.push(Member {
                        name: format!("dc{datacenter}-rack{rack}-{node}"),
                        datacenter: format!("dc{datacenter}"),
                        rack: format!("rack{rack}"),
                        host: format!("127.0.{}.{}", datacenter, rack * 20 + node),
                        token: ((node as u64) * (1 << 32) / self.nodes as u64 - 1) as u32,
                    });
                }
            }
        }
        members
    }
}

impl Member {
    fn place(&self, port: u16) -> ListenAddress {
        ListenAddress::Tcp(self.host.clone(), port)
    }

    fn yaml(&self, all: &[Member], lines: &[String]) -> String {
        let host = &self.host;
        let mut yaml = format!(
            "# {}, of `cargo xtask cluster`.\ndyn_o_mite:\n  datacenter: {}\n  rack: {}\n  tokens: {}\n  listen: {host}:8102\n  dyn_listen: {host}:8101\n  \
             stats_listen: {host}:22222\n  servers:\n  - {host}:22122:1\n",
            self.name, self.datacenter, self.rack, self.token
        );
        lines.iter().for_each(|line| yaml.push_str(&format!("  {line}\n")));
        if all.len() > 1 {
            yaml.push_str("  dyn_seeds:\n");
        }
        for other in all.iter().filter(|other| other.name != self.name) {
            yaml.push_str(&format!("  - {}:8101:{}:{}:{}\n", other.host, other.rack, other.datacenter, other.token));
        }
        yaml
    }
}

pub fn run(args: Args) -> Result<()> {
    let binary = if args.debug { build::daemon("dev")? } else { build::demo(&[])? };
    let redis_server = shell::find("redis-server").or_else(|| shell::find("valkey-server")).filter(|_| !args.embedded);
    ensure!(redis_server.is_some() || !args.datastores, "no redis-server on PATH");
    let members = args.shape.members();
    if let Some(taken) = members.iter().find(|member| member.place(8102).answers()) {
        bail!("{} is already in use", taken.place(8102));
    }
    let directory = shell::target().join("cluster");
    // The state of an earlier cluster does not fit the empty datastores.
    let _ = fs::remove_dir_all(&directory);
    fs::create_dir_all(&directory)?;
    let mut children = Children::new()?;
    if let Some(program) = &redis_server {
        for member in &members {
            children
                .start_quietly(&format!("the datastore of {}", member.name), &redis(program, &member.place(22122))?)?;
        }
    }
    for member in &members {
        let conf: PathBuf = directory.join(format!("{}.yml", member.name));
        let state = format!("state_directory: {:?}", directory.join(&member.name).display().to_string());
        let name = |line: &str| line.split(':').next().map(str::to_owned);
        let mut lines = vec!["enable_gossip: true".to_owned(), state];
        lines.retain(|line| args.line.iter().all(|given| name(given) != name(line)));
        fs::write(&conf, member.yaml(&members, &[lines, args.line.clone()].concat()))?;
        let mut node = shell::program(&binary.to_string_lossy());
        node.arg("--conf-file").arg(&conf).arg("--output").arg(directory.join(format!("{}.log", member.name)));
        if redis_server.is_none() {
            node.arg("--embedded-datastore");
        }
        children.start(&member.name, &node)?;
    }
    for member in &members {
        until_it_answers(&member.place(8102), &mut children)?;
    }
    for host in members.iter().filter(|_| args.load).map(|member| member.host.clone()) {
        std::thread::spawn(move || {
            loop {
                // The node may have been drained.
                let _ = load(&host);
                std::thread::sleep(Duration::from_secs(1));
            }
        });
    }
    greet(&members, &binary, &directory);
    // A node also ends by `admin drain`, and the others go on without it.
    for _ in &members {
        match children.wait()? {
            Woken::Asked => {
                eprintln!("\nstopping");
                return Ok(());
            }
            Woken::Ended(name, status) if status.success() => eprintln!("{name} has ended"),
            Woken::Ended(name, status) => {
                bail!("{name} stopped unexpectedly ({status}); its log is in {}", directory.display())
            }
        }
    }
    Ok(())
}

/// Writes and reads 10 000 keys and one counter, until the connection ends.
fn load(host: &str) -> io::Result<()> {
    let mut stream = TcpStream::connect((host, 8102))?;
    let mut replies = stream.try_clone()?;
    std::thread::spawn(move || io::copy(&mut replies, &mut io::sink()));
    (0..10_000).cycle().try_for_each(|key| {
        std::thread::sleep(Duration::from_millis(20));
        stream.write_all(format!("SET key:{key} {host}\r\nGET key:{key}\r\nINCR visits\r\nGET visits\r\n").as_bytes())
    })
}

fn greet(members: &[Member], binary: &Path, directory: &Path) {
    println!("\n{:<16} {:<6} {:<7} {:>10}  {:<20} {:<20}", "node", "dc", "rack", "token", "clients", "stats");
    for member in members {
        let (clients, stats) = (member.place(8102).to_string(), member.place(22222).to_string());
        println!(
            "{:<16} {:<6} {:<7} {:>10}  {clients:<20} {stats:<20}",
            member.name, member.datacenter, member.rack, member.token
        );
    }
    let (first, last) = (&members[0].host, &members[members.len() - 1].host);
    println!("\nEvery rack has a full copy of the data. Any node accepts any request:\n");
    println!("  redis-cli -h {first} -p 8102 set greeting hello");
    println!("  redis-cli -h {last} -p 8102 get greeting");
    println!("  {} admin -a {first}:22222 status", binary.display());
    println!("\nThe page of the first node is http://{first}:22222/ui");
    println!("Configurations and logs: {}. Ctrl-C stops everything.\n", directory.display());
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, expected: Option<(usize, usize, usize)>) {
        let shape = text.parse::<Shape>().ok().map(|shape| (shape.datacenters, shape.racks, shape.nodes));
        assert_eq!(shape, expected, "{text}");
    }

    #[test]
    fn shapes() {
        check("2dc×3racks×1", Some((2, 3, 1)));
        check("1x1x4", Some((1, 1, 4)));
        check("2dc 2racks 2nodes", Some((2, 2, 2)));
        check("2x3", None);
        check("0x1x1", None);
        check("9x9x9", None);
    }

    #[test]
    fn racks_are_cut_into_equal_ranges() {
        let members = Shape { datacenters: 2, racks: 1, nodes: 2 }.members();
        let tokens: Vec<u32> = members.iter().map(|member| member.token).collect();
        assert_eq!(tokens, [0x7fff_ffff, 0xffff_ffff, 0x7fff_ffff, 0xffff_ffff]);
        let yaml = members[0].yaml(&members, &["read_consistency: dc_quorum".into()]);
        assert!(yaml.contains("  - 127.0.2.21:8101:rack1:dc2:2147483647\n"), "{yaml}");
        assert!(!yaml.contains(&format!("- {}:8101", members[0].host)), "{yaml}");
    }
}
