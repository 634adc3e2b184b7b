//! What an operator does to the topics and permissions of Kafka.

use super::{GUEST, Kafka, Listener};
use crate::wait::{self, SOON};
use anyhow::{Context, Result, anyhow, ensure};
use rdkafka::{
    ClientConfig, Offset, TopicPartitionList,
    admin::{AdminClient, AdminOptions, NewPartitions, NewTopic, TopicReplication, TopicResult},
    client::DefaultClientContext,
};
use std::{
    fs,
    io::{Read, Write},
    net::TcpStream,
};

impl Kafka {
    /// The settings of a plain client.
    #[must_use]
    pub fn client(&self) -> ClientConfig {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", self.addresses(Listener::Open));
        config
    }

    /// Makes a topic that all brokers have.
    ///
    /// # Errors
    /// If the brokers return an error.
    pub async fn topic(&self, name: &str, partitions: i32) -> Result<()> {
        self.topic_with(name, partitions, &[]).await
    }

    /// Creates a topic with `settings` of its own.
    ///
    /// # Errors
    /// If the brokers return an error.
    pub async fn topic_with(
        &self,
        name: &str,
        partitions: i32,
        settings: &[(&str, &str)],
    ) -> Result<()> {
        let copies = TopicReplication::Fixed(self.brokers.len().try_into()?);
        let topic =
            NewTopic { config: settings.to_vec(), ..NewTopic::new(name, partitions, copies) };
        let admin = self.admin()?;
        done(admin.create_topics([&topic], &options()).await?)?;
        has_partitions(&admin, name, partitions.try_into()?)
    }

    /// Adds partitions to a topic, so that it has that many.
    ///
    /// # Errors
    /// If the brokers return an error.
    pub async fn grow(&self, name: &str, partitions: usize) -> Result<()> {
        let admin = self.admin()?;
        done(admin.create_partitions([&NewPartitions::new(name, partitions)], &options()).await?)?;
        has_partitions(&admin, name, partitions)
    }

    /// Deletes a topic.
    ///
    /// # Errors
    /// If the brokers return an error.
    pub async fn delete(&self, name: &str) -> Result<()> {
        let admin = self.admin()?;
        done(admin.delete_topics(&[name], &options()).await?)?;
        has_partitions(&admin, name, 0)
    }

    /// Deletes the records of a partition that are before `offset`.
    ///
    /// # Errors
    /// If the brokers return an error.
    pub async fn trim(&self, name: &str, partition: i32, offset: i64) -> Result<()> {
        let admin = self.admin()?;
        let mut before = TopicPartitionList::new();
        before.add_partition_offset(name, partition, Offset::Offset(offset))?;
        let trimmed = admin.delete_records(&before, &options()).await?;
        Ok(trimmed.elements().iter().try_for_each(|one| one.error())?)
    }

    /// The first log segment of partition 0, as the first broker stores it.
    ///
    /// # Errors
    /// When it cannot be read.
    pub fn segment(&self, topic: &str) -> Result<Vec<u8>> {
        Ok(fs::read(self.brokers[0].folder.join(&format!("data/{topic}-0/{:020}.log", 0)))?)
    }

    /// Lets [`GUEST`] write to `topic`.
    ///
    /// # Errors
    /// If the brokers return an error.
    pub fn let_guest_write(&self, topic: &str) -> Result<()> {
        const TOPIC: u8 = 2;
        const WRITE: u8 = 4;
        self.allow_guest(TOPIC, topic, WRITE)
    }

    /// Lets [`GUEST`] be a member of `group`.
    ///
    /// # Errors
    /// If the brokers return an error.
    pub fn let_guest_join(&self, group: &str) -> Result<()> {
        const GROUP: u8 = 3;
        const READ: u8 = 3;
        self.allow_guest(GROUP, group, READ)
    }

    /// Sends version 1 of the request `CreateAcls`, which the crate `rdkafka` lacks.
    fn allow_guest(&self, kind: u8, name: &str, operation: u8) -> Result<()> {
        const LITERAL: u8 = 3;
        const ALLOW: u8 = 3;
        let text = |text: &str| [&(text.len() as u16).to_be_bytes(), text.as_bytes()].concat();
        let key_version_id = [0, 30, 0, 1, 0, 0, 0, 0];
        let one_entry = [0, 0, 0, 1];
        let head = [&key_version_id[..], &text("harness"), &one_entry].concat();
        let resource = [&[kind][..], &text(name), &[LITERAL]].concat();
        let who = [text(&format!("User:{GUEST}")), text("*")].concat();
        let request = [head, resource, who, vec![operation, ALLOW]].concat();
        let mut stream = TcpStream::connect(("127.0.0.1", self.brokers[0].ports[0]))?;
        stream.set_read_timeout(Some(SOON))?;
        stream.write_all(&[&(request.len() as u32).to_be_bytes(), &request[..]].concat())?;
        // Length, request id, throttle time, number of results, and the error code of the first.
        let mut answer = [0; 18];
        stream.read_exact(&mut answer)?;
        ensure!(answer[16..] == [0, 0], "CreateAcls has failed: {answer:?}");
        Ok(())
    }

    fn admin(&self) -> Result<AdminClient<DefaultClientContext>> {
        Ok(self.client().create()?)
    }
}

fn options() -> AdminOptions {
    AdminOptions::new().operation_timeout(Some(SOON))
}

fn done(results: Vec<TopicResult>) -> Result<()> {
    let failure = results.into_iter().find_map(Result::err);
    failure.map_or(Ok(()), |(topic, code)| Err(anyhow!("{topic}: {code}")))
}

/// Waits until a broker has learnt of a change from the controller.
fn has_partitions(
    admin: &AdminClient<DefaultClientContext>,
    name: &str,
    count: usize,
) -> Result<()> {
    let known = || {
        let metadata = admin.inner().fetch_metadata(Some(name), SOON).ok()?;
        (metadata.topics().first()?.partitions().len() == count).then_some(())
    };
    wait::poll(SOON, known).with_context(|| format!("{name} does not get {count} partitions"))
}
