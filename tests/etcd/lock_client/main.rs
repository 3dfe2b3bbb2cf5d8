//! `lock-client URL NAME` calls the services Lock and Election through the crate etcd-client: once for each line of
//! input. It prints `LINE: RESULT`.

use etcd_client::{Client, LeaderKey, LeaderResponse, LockOptions, ProclaimOptions, ResignOptions};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

struct Session {
    client: Client,
    name: String,
    lease: i64,
    lock: Vec<u8>,
    leader: LeaderKey,
}

fn value_of(response: &LeaderResponse) -> String {
    response.kv().map(|kv| kv.value().escape_ascii().to_string()).unwrap_or_default()
}

impl Session {
    async fn call(&mut self, line: &str) -> Result<String> {
        let (verb, value) = line.split_once(' ').unwrap_or((line, ""));
        let (client, name, leader) = (&mut self.client, &*self.name, self.leader.clone());
        match verb {
            "lock" => {
                let options = LockOptions::new().with_lease(self.lease);
                self.lock = client.lock(name, Some(options)).await?.key().to_vec();
            }
            "unlock" => drop(client.unlock(&*self.lock).await?),
            "campaign" => {
                let mut won = client.campaign(name, value, self.lease).await?;
                self.leader = won.take_leader().ok_or("the response has no leader")?;
            }
            "proclaim" => {
                client.proclaim(value, Some(ProclaimOptions::new().with_leader(leader))).await?;
            }
            "resign" => drop(client.resign(Some(ResignOptions::new().with_leader(leader))).await?),
            "leader" => return Ok(value_of(&client.leader(name).await?)),
            "observe" => {
                let mut leaders = client.observe(name).await?;
                tokio::spawn(async move {
                    loop {
                        match leaders.message().await {
                            Ok(Some(response)) => println!("observed {}", value_of(&response)),
                            end => break println!("observed {end:?}"),
                        }
                    }
                });
            }
            _ => return Err("unknown command".into()),
        }
        Ok("ok".to_owned())
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let mut arguments = std::env::args().skip(1);
    let (url, name) = arguments.next().zip(arguments.next()).ok_or("give a URL and a name")?;
    let mut client = Client::connect([url], None).await?;
    let lease = client.lease_grant(3600, None).await?.id();
    let mut session = Session { client, name, lease, lock: Vec::new(), leader: LeaderKey::new() };
    for line in std::io::stdin().lines() {
        let line = line?;
        let result = session.call(&line).await;
        println!("{line}: {}", result.unwrap_or_else(|error| error.to_string()));
    }
    Ok(())
}
