//! Compares Level, Search and Measure with a model: a sorted list of the keys that a user may read.
//!
//! Keys consist of a few bytes that meet the edge cases: separators, zero, 0xff and both cases.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use proto::authpb::Permission;
use proto::authpb::permission::Type;
use proto::etcdserverpb as pb;
use proto::instar::v1::browse_client::BrowseClient;
use proto::instar::v1::{
    LevelEntry, LevelRequest, MeasureRequest, MeasureResponse, SearchMatch, SearchRequest,
    SearchScope,
};
use proto::mvccpb::KeyValue;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tests::case::{TestContext, Verdict};
use tests::client::{Client, Service, everything};
use tests::cluster::Member;
use tests::needs_instar;
use tonic::Code;

use super::{collect, connect, enable_auth, must_fail, spec};

const ALPHABET: &[u8] = b"//aaAb\0\xff";
const LEASE: i64 = 7;
/// Checks of each method, per user and revision.
const CHECKS: u64 = 15;
const USERS: u64 = 4;

fn text(random: &mut SmallRng, least: usize, most: usize) -> Bytes {
    let length = random.random_range(least..=most);
    (0..length).map(|_| ALPHABET[random.random_range(0..ALPHABET.len())]).collect()
}

/// What a user may read at one revision.
struct Model {
    rows: Vec<KeyValue>,
    revision: i64,
    /// The revision in requests: the same, or 0.
    requested: i64,
}

pub async fn results_match_a_model(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let cluster = spec(&ctx, 1).start().await?;
    let (member, mut random) = (&cluster.members[0], SmallRng::seed_from_u64(ctx.seed));
    let (client, mut anonymous) = (member.client(), connect(member, None).browse());
    Model::read(&client, 0).await?.check(&mut anonymous, &mut random, 1).await.context("empty")?;
    client.grant(LEASE, 3_600).await?;
    let old = write(&client, &mut random).await?;
    write(&client, &mut random).await?;
    for revision in [0, old] {
        let model = Model::read(&client, revision).await?;
        model.check(&mut anonymous, &mut random, 2 * CHECKS * ctx.scale).await?;
    }

    let token = enable_auth(&client).await?;
    let denied = client.range(everything()).await.err().context("auth is off")?;
    must_all_fail(&mut anonymous, 0, denied.code(), denied.message()).await?;
    let (root, mut as_root) = (client.with_token(&token), connect(member, Some(&token)).browse());
    Model::read(&root, 0).await?.check(&mut as_root, &mut random, CHECKS).await.context("root")?;
    for number in 0..USERS * ctx.scale {
        let name = format!("user-{number}");
        root.add_user(&name, &name).await?;
        let permissions = grant(&root, &name, number % USERS * 3, &mut random).await?;
        let mut as_user = connect(member, Some(&client.authenticate(&name, &name).await?)).browse();
        for revision in [0, old] {
            let mut model = Model::read(&root, revision).await?;
            model.rows.retain(|row| permissions.iter().any(|it| allows(it, &row.key)));
            let checked = model.check(&mut as_user, &mut random, CHECKS).await;
            checked.with_context(|| format!("with {permissions:?}"))?;
        }
    }

    must_all_fail(&mut as_root, 1 << 40, Code::OutOfRange, "future revision").await?;
    root.kv.clone().compact(pb::CompactionRequest { revision: old + 1, physical: false }).await?;
    must_all_fail(&mut as_root, old, Code::OutOfRange, "compacted").await?;
    for (text, scope, part) in [("", 0, "empty"), ("a", 9, "scope")] {
        let request = SearchRequest { text: text.into(), scope, ..Default::default() };
        must_fail(collect(as_root.search(request).await).await, Code::InvalidArgument, part)?;
    }
    Ok(Verdict::Passed)
}

/// Writes keys through a member, and compares at the latest and at an earlier revision.
pub async fn check_new_keys(member: &Member, seed: u64) -> Result<()> {
    let (client, mut random) = (member.client(), SmallRng::seed_from_u64(seed));
    client.grant(LEASE, 3_600).await?;
    let old = write(&client, &mut random).await?;
    write(&client, &mut random).await?;
    for revision in [0, old] {
        let model = Model::read(&client, revision).await?;
        model.check(&mut connect(member, None).browse(), &mut random, CHECKS).await?;
    }
    Ok(())
}

/// Puts and deletes random keys. Returns the revision afterwards.
async fn write(client: &Client, random: &mut SmallRng) -> Result<i64> {
    for _ in 0..8 {
        let key = text(random, 2, 3);
        let delete = pb::DeleteRangeRequest {
            range_end: proto::prefix_end(&key),
            key,
            ..Default::default()
        };
        client.kv.clone().delete_range(delete).await?;
    }
    let mut revision = 0;
    for _ in 0..3 {
        let keys: std::collections::BTreeSet<_> = (0..60).map(|_| text(random, 1, 6)).collect();
        let put = |key| {
            let (value, lease) = (text(random, 0, 30), LEASE * random.random_range(0..2));
            let put = pb::PutRequest { key, value, lease, ..Default::default() };
            pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }
        };
        let txn =
            pb::TxnRequest { success: keys.into_iter().map(put).collect(), ..Default::default() };
        revision = client.txn(txn).await?.header.context("a header")?.revision;
    }
    Ok(revision)
}

async fn grant(
    root: &Client,
    role: &str,
    count: u64,
    random: &mut SmallRng,
) -> Result<Vec<Permission>> {
    let mut auth = root.auth.clone();
    for _ in 0..count {
        let key = text(random, 1, 3);
        let range_end = match random.random_range(0..8) {
            0 => Bytes::from_static(&[0]),
            1 | 2 => Bytes::new(),
            3 | 4 => Some(text(random, 1, 3)).filter(|end| *end > key).unwrap_or_default(),
            _ => proto::prefix_end(&key),
        };
        let perm = Some(Permission { perm_type: random.random_range(0..3), key, range_end });
        let request = pb::AuthRoleGrantPermissionRequest { name: role.to_owned(), perm };
        auth.role_grant_permission(request).await?;
    }
    // A later grant can replace an earlier one.
    Ok(auth.role_get(pb::AuthRoleGetRequest { role: role.to_owned() }).await?.into_inner().perm)
}

fn allows(permission: &Permission, key: &Bytes) -> bool {
    let covers = match &permission.range_end[..] {
        [] => *key == permission.key,
        [0] => *key >= permission.key,
        end => *key >= permission.key && &key[..] < end,
    };
    covers && permission.perm_type() != Type::Write
}

async fn must_all_fail(
    browser: &mut BrowseClient<Service>,
    revision: i64,
    code: Code,
    part: &str,
) -> Result<()> {
    must_fail(browser.level(LevelRequest { revision, ..Default::default() }).await, code, part)?;
    let search = SearchRequest { text: "a".into(), revision, ..Default::default() };
    must_fail(collect(browser.search(search).await).await, code, part)?;
    let measure = MeasureRequest { revision, ..Default::default() };
    must_fail(collect(browser.measure(measure).await).await, code, part)
}

fn size(row: &KeyValue) -> u64 {
    (row.key.len() + row.value.len()) as u64
}

fn find(bytes: &[u8], text: &[u8], ignore_case: bool) -> Option<usize> {
    let is_text = |part: &[u8]| part == text || ignore_case && part.eq_ignore_ascii_case(text);
    bytes.windows(text.len()).position(is_text)
}

impl Model {
    async fn read(client: &Client, requested: i64) -> Result<Model> {
        let all = client.range(pb::RangeRequest { revision: requested, ..everything() }).await?;
        let latest = all.header.context("a header")?.revision;
        Ok(Model {
            rows: all.kvs,
            revision: if requested == 0 { latest } else { requested },
            requested,
        })
    }

    fn under<'a>(&'a self, prefix: &'a [u8]) -> impl Iterator<Item = &'a KeyValue> {
        self.rows.iter().filter(move |row| row.key.starts_with(prefix))
    }

    async fn check(
        &self,
        browser: &mut BrowseClient<Service>,
        random: &mut SmallRng,
        count: u64,
    ) -> Result<()> {
        for _ in 0..count {
            let (prefix, revision) = (text(random, 0, 2), self.requested);
            let start: Bytes = match random.random_range(0..4) {
                0 => text(random, 1, 3),
                1 => [prefix.clone(), text(random, 1, 3)].concat().into(),
                _ => Bytes::new(),
            };
            let level = LevelRequest {
                prefix: prefix.clone(),
                separator: text(random, 0, 2),
                start: start.clone(),
                limit: random.random_range(0..4) * 7,
                revision,
                serializable: random.random(),
            };
            self.check_level(browser, level.clone()).await.with_context(|| format!("{level:?}"))?;
            let search = SearchRequest {
                prefix: prefix.clone(),
                text: text(random, 1, 3),
                scope: random.random_range(0..3),
                ignore_case: random.random(),
                start,
                limit: random.random_range(0..4) * 9,
                revision,
                serializable: random.random(),
            };
            let searched = self.check_search(browser, search.clone()).await;
            searched.with_context(|| format!("{search:?}"))?;
            let (keys, bytes) =
                (self.under(&prefix).count() as u64, self.under(&prefix).map(size).sum());
            let expected =
                MeasureResponse { measured_keys: keys, keys, bytes, revision: self.revision };
            let measure = MeasureRequest { prefix, revision, serializable: random.random() };
            let found = collect(browser.measure(measure.clone()).await).await?.pop();
            ensure!(found == Some(expected), "{measure:?}: {found:?}, not {expected:?}");
        }
        Ok(())
    }

    /// The entries of all pages.
    fn level(&self, request: &LevelRequest) -> Vec<LevelEntry> {
        let separator = if request.separator.is_empty() { &b"/"[..] } else { &request.separator };
        let (mut entries, skipped) = (Vec::<LevelEntry>::new(), request.prefix.len());
        for row in self.under(&request.prefix) {
            let mut entry = LevelEntry { keys: 1, bytes: size(row), ..Default::default() };
            if let Some(at) = find(&row.key[skipped..], separator, false) {
                entry.key = row.key.slice(..skipped + at + separator.len());
                entry.is_prefix = true;
            } else {
                (entry.key, entry.mod_revision) = (row.key.clone(), row.mod_revision);
                (entry.version, entry.lease) = (row.version, row.lease);
            }
            match entries.last_mut().filter(|last| last.key == entry.key) {
                Some(last) => (last.keys, last.bytes) = (last.keys + 1, last.bytes + entry.bytes),
                None => entries.push(entry),
            }
        }
        let start = &request.start;
        entries.retain(|it| it.key >= *start || it.is_prefix && start.starts_with(&it.key));
        entries
    }

    async fn check_level(
        &self,
        browser: &mut BrowseClient<Service>,
        mut request: LevelRequest,
    ) -> Result<()> {
        let mut expected = self.level(&request);
        let limit = if request.limit == 0 { 100 } else { request.limit as usize };
        loop {
            let page = browser.level(request.clone()).await?.into_inner();
            let entries: Vec<_> = expected.drain(..limit.min(expected.len())).collect();
            ensure!(page.entries == entries, "{page:?}, not {entries:?}");
            let next = expected.first().map(|entry| entry.key.clone()).unwrap_or_default();
            let keys = self.under(&request.prefix).count() as u64;
            ensure!(
                (&page.next, page.keys, page.revision) == (&next, keys, self.revision),
                "{page:?}"
            );
            if next.is_empty() {
                return Ok(());
            }
            request.start = next;
        }
    }

    /// Continues from `next` until all keys are searched.
    async fn check_search(
        &self,
        browser: &mut BrowseClient<Service>,
        mut request: SearchRequest,
    ) -> Result<()> {
        loop {
            let rows: Vec<_> =
                self.under(&request.prefix).filter(|row| row.key >= request.start).collect();
            let (mut found, keys) = (Vec::new(), rows.len());
            let mut searched = 0;
            for response in collect(browser.search(request.clone()).await).await? {
                ensure!((response.keys, response.revision) == (keys as u64, self.revision));
                searched = response.searched_keys as usize;
                found.extend(response.matches);
                let visited = rows.get(..searched).context("too many keys were searched")?;
                let expected: Vec<_> =
                    visited.iter().flat_map(|row| matched(&request, row)).collect();
                ensure!(found == expected, "{found:?}, not {expected:?}");
                let last = visited.last().filter(|_| searched < keys);
                let next = last.map(|row| [&row.key[..], &[0]].concat()).unwrap_or_default();
                ensure!(response.next == next, "next is {:?}, not {next:?}", response.next);
                request.start = response.next;
            }
            let limit = if request.limit == 0 { usize::MAX } else { request.limit as usize };
            ensure!(found.len() <= limit, "{} matches", found.len());
            if searched == keys {
                return Ok(());
            }
            ensure!(found.len() == limit, "the search ended early");
        }
    }
}

/// The match in a row. Values are shorter than an excerpt.
fn matched(request: &SearchRequest, row: &KeyValue) -> Option<SearchMatch> {
    let within = |bytes: &[u8], excluded_by| {
        find(bytes, &request.text, request.ignore_case).filter(|_| request.scope() != excluded_by)
    };
    let in_value = within(&row.value, SearchScope::Keys);
    in_value.or(within(&row.key, SearchScope::Values))?;
    Some(SearchMatch {
        key: row.key.clone(),
        mod_revision: row.mod_revision,
        value_bytes: row.value.len() as u64,
        excerpt: in_value.map(|_| row.value.clone()).unwrap_or_default(),
        excerpt_match: in_value.unwrap_or(0) as u32,
    })
}
