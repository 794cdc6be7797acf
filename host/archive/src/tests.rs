//! Tests of names, envelopes, the catalog and retention, and of a store in a directory.

use std::fs::File;
use std::io::{Read, Seek, Write};
use std::time::Duration;

use instar_config::ArchiveUrl;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::envelope::{self, Identities, ReadError, Reader, Recipients};
use crate::limits;
use crate::{
    Ancestor, ArchivedLog, Catalog, Chain, History, Kind, Object, PlanError, Point, Retention,
    StoreError, Target,
};

/// Entry N has revision 10 × N and time 1,000 × N.
fn object(number: u64, kind: Kind, index: u64) -> Object {
    let chain = Chain { cluster: "0a-1".into(), number, member_id: 7 };
    let end = Point { index, revision: 10 * index, time_ms: 1_000 * index };
    Object::new(chain, kind, end)
}

fn base(number: u64, index: u64) -> Object {
    object(number, Kind::Base, index)
}

fn segment(number: u64, first: u64, last: u64) -> Object {
    object(number, Kind::Segment { first, checksum: 0xc }, last)
}

fn file(bytes: &[u8]) -> File {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(bytes).and_then(|()| file.rewind()).unwrap();
    file
}

#[test]
fn names_are_those_of_format_1() {
    let encrypted = Object { is_encrypted: true, ..segment(1, 3, 5) };
    for (object, name) in [
        (base(1, 5), "base/00000000000000000005-50-5000.lz4"),
        (encrypted, "log/00000000000000000005-50-5000-3-000000000000000c.lz4.age"),
    ] {
        let name = format!("0a-1/000001-0000000000000007/{name}");
        assert_eq!(object.to_string(), name);
        assert_eq!(Object::parse(&name, 0), Some(object));
        assert!(
            (0..name.len())
                .all(|at| at == name.len() - 4 || Object::parse(&name[..at], 0).is_none())
        );
    }
    assert_eq!(Object::parse(&segment(1, 6, 5).to_string(), 0), None);
}

#[test]
fn names_of_format_2_have_the_history_and_the_recipients() {
    let ancestor = Some(Ancestor { id: 0xa, revision: 40, is_forced: true });
    let history = Some(History { id: 0xb, ancestor });
    let object = Object { is_encrypted: true, recipients: Some(0xc), history, ..base(1, 5) };
    let name = "0a-1/000001-0000000000000007/base/00000000000000000005-50-5000\
                .h000000000000000b-forced-000000000000000a-40.k0000000c.lz4.age";
    assert_eq!((object.to_string(), Object::parse(name, 0)), (name.to_owned(), Some(object)));
    assert_eq!(Object::parse(&name.replace("forced", "copied"), 0), None);
}

#[test]
fn identity_file_may_come_from_an_editor_and_a_pasted_key_is_not_quoted() {
    let ((private, _), path) = (envelope::generate_key(), tempfile::NamedTempFile::new().unwrap());
    std::fs::write(&path, format!("\u{feff}  {}", private.replace('\n', " \r\n\t"))).unwrap();
    Identities::read(&[path.path()]).unwrap();
    let error = |path: &str| Identities::read(&[path]).err().unwrap().to_string();
    for pasted in [&private, private.lines().last().unwrap()] {
        assert_eq!(
            error(pasted),
            "--identity takes the name of a file, not the private key itself"
        );
    }
    std::fs::write(&path, "# only a comment\n").unwrap();
    assert!(error(path.path().to_str().unwrap()).starts_with("cannot read a private key"));
}

#[test]
fn every_change_to_an_object_is_detected() {
    let directory = tempfile::tempdir().unwrap();
    let [(mine, public), (other, _)] = ["mine", "other"].map(|name| {
        let ((private, public), path) = (envelope::generate_key(), directory.path().join(name));
        std::fs::write(&path, private).unwrap();
        (Identities::read(&[path]).unwrap(), public)
    });
    for keys in [Vec::new(), vec![public]] {
        let object = Object { is_encrypted: !keys.is_empty(), ..base(1, 5) };
        let (recipients, mut stored) = (Recipients::parse(&keys).unwrap(), Vec::new());
        let mut content = |sink: &mut dyn Write| envelope::write_field(sink, b"a secret value");
        envelope::write(&object, &recipients, &mut stored, &mut content).unwrap();
        assert_eq!(stored.windows(6).any(|it| it == b"secret"), keys.is_empty());
        let read = |object: &Object, stored: &[u8], identities| {
            let mut reader = Reader::open(object, file(stored), identities)?;
            reader.field().and_then(|field| reader.finish().map(|()| field))
        };
        assert_eq!(read(&object, &stored, &mine).unwrap(), b"a secret value");
        for at in 0..stored.len() {
            let mut altered = stored.clone();
            altered[at] ^= 4;
            assert!(read(&object, &altered, &mine).is_err(), "byte {at} is altered");
            assert!(read(&object, &stored[..at], &mine).is_err(), "it ends at byte {at}");
        }
        assert!(read(&object, &[&stored[..], b"a"].concat(), &mine).is_err());
        assert!(read(&Object { end: Point::default(), ..object.clone() }, &stored, &mine).is_err());
        if object.is_encrypted {
            assert_eq!(read(&object, &stored, &other), Err(ReadError::WrongIdentity));
            let none = Identities::default();
            assert_eq!(
                Reader::open(&object, file(&stored), &none).err(),
                Some(ReadError::NoIdentity)
            );
        }
    }
}

#[test]
#[expect(deprecated, reason = "it tests the classic keys")]
fn classic_keys_work_but_not_beside_others() {
    use age::secrecy::ExposeSecret;
    let (identity, path) =
        (age::x25519::Identity::generate(), tempfile::NamedTempFile::new().unwrap());
    std::fs::write(&path, format!("# a comment\r\n{}\r\n", identity.to_string().expose_secret()))
        .unwrap();
    let public = identity.to_public().to_string();
    let identities = Identities::read(&[path.path()]).unwrap();
    let (object, mut stored) = (Object { is_encrypted: true, ..base(1, 5) }, Vec::new());
    let recipients = Recipients::parse(std::slice::from_ref(&public)).unwrap();
    envelope::write(&object, &recipients, &mut stored, &mut |_| Ok(())).unwrap();
    assert_eq!(Reader::open(&object, file(&stored), &identities).and_then(Reader::finish), Ok(()));

    let error = |keys: &[String]| Recipients::parse(keys).err().unwrap().to_string();
    assert!(error(&[public.clone(), envelope::generate_key().1]).contains("cannot be mixed"));
    assert!(error(&[format!("{public}q")]).contains("is not a public key"));
}

#[test]
fn directory_stores_objects_of_several_parts() {
    let directory = tempfile::tempdir().unwrap();
    let store = crate::open(&ArchiveUrl::Directory(directory.path().join("a b/c")), false).unwrap();
    assert_eq!(store.list("", None).unwrap(), []);
    assert!(store.directories("0a-1").unwrap().is_empty());
    let large = Vec::from_iter((0..2 * limits::ARCHIVE_PART_BYTES + 1).map(|at| (at % 251) as u8));
    let small = Object { bytes: 1, ..segment(1, 1, 2) };
    let objects = [small, Object { bytes: large.len() as u64, ..segment(1, 3, 4) }];
    store.put(&objects[0], &file(b"a")).unwrap();
    store.put(&objects[1], &file(&large)).unwrap();
    // Entering any of these would fail or never end.
    for name in ["lost+found", "0a-1/loop", "0a-1/000001-0000000000000007/log/\u{1}"] {
        let path = directory.path().join("a b/c").join(name);
        std::os::unix::fs::symlink(&path, &path).unwrap();
    }
    assert_eq!(store.directories("0a-1").unwrap(), ["000001-0000000000000007"]);
    assert_eq!(store.list("0a-1", Some(&objects[0])).unwrap(), objects[1..]);
    let (mut copy, mut bytes) = (file(b""), Vec::new());
    store.get(&objects[1], &copy).unwrap();
    copy.rewind().and_then(|()| copy.read_to_end(&mut bytes)).unwrap();
    assert!(bytes == large);
    store.delete(&[objects[1].clone(), base(1, 9)]).unwrap();
    assert_eq!(store.list("", None).unwrap(), objects[..1]);
    assert!(matches!(store.get(&objects[1], &copy), Err(StoreError::NotFound(_))));
}

/// The index of the base and those of the segments, or the error.
fn planned(objects: &[Object], target: Target) -> Result<Vec<u64>, String> {
    let plan = Catalog::new(objects.to_vec(), "").plan(target).map_err(|it| it.to_string())?;
    Ok([&plan.base].into_iter().chain(&plan.segments).map(|it| it.end.index).collect())
}

#[test]
fn plan_starts_at_the_last_base_and_skips_overlaps() {
    let segments = [(1, 1), (2, 5), (6, 20), (10, 15), (16, 30)].map(|(a, b)| segment(1, a, b));
    let objects = [&segments[..], &[base(1, 2), base(1, 18)]].concat();
    assert_eq!(planned(&objects, Target::Revision(179)), Ok(vec![2, 5, 20, 30]));
    for target in
        [Target::Revision(180), Target::TimeMs(18_000), Target::TimeMs(99_000), Target::Latest]
    {
        assert_eq!(planned(&objects, target), Ok(vec![18, 20, 30]), "{target}");
    }
}

#[test]
fn unreachable_point_gets_its_cause_and_its_neighbours() {
    let first = [segment(1, 1, 1), segment(1, 2, 5), base(1, 3), segment(1, 9, 12)];
    let second = [segment(2, 20, 20), base(2, 20), segment(2, 21, 25)];
    let objects = [&first[..], &second, &[base(3, 30), segment(4, 40, 40)]].concat();
    for (target, parts) in [
        (Target::Revision(5), ["begins after it", "can be restored is revision 30 at"]),
        (Target::Revision(20), ["0000000007/base lacks", "can be restored is revision 30 at"]),
        (
            Target::Revision(110),
            ["/log lacks the segment with the entries 6 to 8", "revision 50 at"],
        ),
        (Target::TimeMs(27_000), ["a gap", "00:00:25.000Z, and the next is revision 300"]),
        (Target::Latest, ["000004-0000000000000007/base lacks", "revision 300 at"]),
    ] {
        let error = planned(&objects, target).unwrap_err();
        assert!(parts.iter().all(|part| error.contains(part)), "{error}");
    }
    let error = planned(&second, Target::Revision(999)).unwrap_err();
    assert!(error.contains("ends before it") && error.contains("revision 250 at"), "{error}");
    assert_eq!(Catalog::default().plan(Target::Latest), Err(PlanError::Empty));
}

#[test]
fn newest_chain_without_a_base_is_reported() {
    let missing =
        |objects: Vec<Object>| Catalog::new(objects, "").ranges().remove(0).summary.missing;
    let lost = missing(vec![base(1, 10), segment(1, 11, 20), segment(2, 31, 40)]);
    assert!(lost.is_some_and(|it| it.ends_with("/base lacks a base snapshot")));
    assert_eq!(missing(vec![segment(1, 11, 20), base(2, 30), segment(2, 31, 40)]), None);
}

#[test]
fn clock_that_stepped_back_does_not_decide_which_chain_is_the_newest() {
    let early = |object: Object| Object { end: Point { time_ms: 500, ..object.end }, ..object };
    let replaced = [base(1, 10), segment(2, 21, 30), early(base(3, 40)), early(segment(3, 41, 50))];
    let catalog = Catalog::new(replaced.to_vec(), "");
    assert!(catalog.ranges().iter().all(|range| range.summary.missing.is_none()));
    assert_eq!(catalog.plan(Target::Latest).unwrap().base.end.index, 40);

    let error = planned(&[base(1, 10), early(segment(2, 21, 30))], Target::Latest).unwrap_err();
    assert!(error.contains("000002-0000000000000007/base lacks"), "{error}");
}

#[test]
fn latest_point_is_refused_if_the_only_object_of_the_newest_chain_is_damaged() {
    let at = |time_ms, object: Object| Object { end: Point { time_ms, ..object.end }, ..object };
    // After an ordinary gap, after a clock stepped back, and after the cluster lost entries.
    for damaged in [base(2, 30), at(500, base(2, 30)), at(30_000, base(2, 15))] {
        let mut catalog = Catalog::new(vec![base(1, 10), segment(1, 11, 20), damaged.clone()], "");
        assert_eq!(catalog.plan(Target::Latest).unwrap().base, damaged);
        catalog.set_damaged(&damaged);
        let error = catalog.plan(Target::Latest).unwrap_err().to_string();
        assert!(error.contains("000002-0000000000000007/base lacks"), "{error}");
        assert_eq!(catalog.plan(Target::Revision(200)).unwrap().base, base(1, 10));
    }
}

#[test]
fn empty_object_shows_that_a_later_point_existed() {
    let whole = |object| Object { bytes: 1, ..object };
    for (empty, part) in
        [(segment(1, 21, 30), "the entries 21 to 30"), (base(2, 30), "base lacks a base snapshot")]
    {
        let mut catalog =
            Catalog::new(vec![whole(base(1, 10)), whole(segment(1, 11, 20)), empty], "");
        catalog.set_empty_damaged();
        let [range] = &catalog.ranges()[..] else { panic!("{catalog:?}") };
        assert_eq!(range.summary.end.index, 20);
        assert!(range.summary.missing.as_ref().is_some_and(|it| it.contains(part)), "{range:?}");
        assert!(catalog.plan(Target::Latest).is_err());
    }
}

#[test]
fn empty_base_expires_and_supersedes_nothing() {
    let whole = [base(1, 5), segment(1, 6, 10), segment(1, 11, 20), base(1, 20)];
    let whole = whole.map(|object| Object { bytes: 1, ..object });
    let mut archived = ArchivedLog::new([&whole[..], &[base(1, 10)]].concat());
    archived.set_empty_damaged();
    assert_eq!(archived.expired(&whole[0].chain, 10_000), []);
    assert_eq!(archived.expired(&whole[0].chain, 15_000), [base(1, 10)]);
}

/// The history `0a-ID`, with the entries `first` to `last`, whose times are `delay_s` later.
fn history(
    id: u64,
    ancestor: Option<Ancestor>,
    (first, last): (u64, u64),
    delay_s: u64,
) -> [Object; 2] {
    let history = Some(History { id, ancestor });
    [Object { history, ..base(1, first) }, segment(1, first + 1, last)].map(|mut object| {
        object.chain.cluster = format!("0a-{id}");
        object.end.time_ms += 1_000 * delay_s;
        object
    })
}

fn restored(id: u64) -> Option<Ancestor> {
    Some(Ancestor { id, revision: 100, is_forced: false })
}

/// The cluster that is chosen, or those that are offered.
fn chosen(objects: &[Object], target: Target) -> Result<String, String> {
    match Catalog::new(objects.to_vec(), "").plan(target) {
        Ok(plan) => Ok(plan.base.chain.cluster),
        Err(PlanError::Ambiguous(lines)) => {
            Err(Vec::from_iter(lines.iter().map(|it| &it[..4])).join(" "))
        }
        Err(error) => Err(error.to_string()),
    }
}

#[test]
fn restored_cluster_may_be_a_rehearsal_beside_its_idle_ancestor() {
    let objects = [history(1, None, (1, 20), 0), history(2, restored(1), (10, 12), 50)].concat();
    for (target, expected) in [
        (Target::Latest, Err("0a-1 0a-2")),
        (Target::TimeMs(61_000), Err("0a-1 0a-2")),
        (Target::TimeMs(11_000), Ok("0a-1")),
        (Target::Revision(50), Ok("0a-1")),
        (Target::Revision(110), Err("0a-1 0a-2")),
        // The second may have had that time before its objects expired.
        (Target::TimeMs(30_000), Err("0a-1 0a-2")),
    ] {
        let found = chosen(&objects, target);
        assert_eq!(found.as_deref().map_err(String::as_str), expected, "{target}");
    }
    for name in ["a-1", "0000000000000001", "0a-1/000001"] {
        let catalog = Catalog::new(objects.clone(), name);
        assert_eq!(catalog.plan(Target::Revision(110)).unwrap().base, objects[0], "{name}");
    }
    let second = Catalog::new(objects, "a-2");
    assert_eq!(second.highest.revision, 200);
    assert_eq!(second.histories().next().unwrap().origin(), "restored from 0a-1 at revision 100");
}

#[test]
fn no_other_history_replaces_one() {
    let forced = Some(Ancestor { id: 1, revision: 100, is_forced: true });
    for (what, other) in [
        ("an empty successor", history(2, None, (1, 2), 50)),
        ("a forced copy", history(2, forced, (10, 12), 50)),
        ("a restore while the first runs", history(2, restored(1), (10, 12), 5)),
        ("a restore of another", history(2, restored(3), (10, 12), 50)),
    ] {
        let objects = [history(1, None, (1, 20), 0), other].concat();
        for target in [Target::Latest, Target::TimeMs(99_000)] {
            assert_eq!(chosen(&objects, target), Err("0a-1 0a-2".to_owned()), "{what}");
        }
    }
}

#[test]
fn history_without_a_base_is_reported_beside_a_complete_one() {
    let [_, without_base] = history(2, restored(1), (10, 12), 50);
    let objects = [&history(1, None, (1, 20), 0)[..], &[without_base]].concat();
    assert_eq!(Catalog::new(objects.clone(), "").missing_bases(), ["0a-2 lacks a base snapshot"]);
    assert!(Catalog::new(objects, "a-1").missing_bases().is_empty());
}

#[test]
fn chains_after_a_fork_are_another_history() {
    let fork = Object { is_fork: true, ..segment(3, 12, 12) };
    assert_eq!(Object::parse(&fork.to_string(), 0).as_ref(), Some(&fork));
    let objects =
        [base(1, 1), base(2, 5), segment(2, 6, 15), fork, base(3, 12), segment(3, 13, 30)];
    let catalog = Catalog::new(objects.to_vec(), "a-1");
    let names = Vec::from_iter(catalog.histories().map(|it| it.cluster.as_str()));
    assert_eq!(names, ["0a-1/000001", "0a-1/000003"]);
    assert!(matches!(catalog.plan(Target::Latest), Err(PlanError::Ambiguous(_))));
    let chosen = Catalog::new(objects.to_vec(), &objects[1].chain.to_string());
    assert_eq!(chosen.plan(Target::Latest).unwrap().base, objects[1]);
}

#[test]
fn running_cluster_selects_itself_and_its_ancestors() {
    let first = history(1, None, (1, 20), 0);
    let [live, rehearsal] =
        [(2, 1), (3, 2)].map(|(id, of)| history(id, restored(of), (10, 12), 25 * id));
    let mut catalog = Catalog::new([first, live.clone(), rehearsal].concat(), "");
    assert_eq!(catalog.keep_ancestry_of("0b-1/000001"), Err(PlanError::OtherCluster));
    catalog.keep_ancestry_of(&live[0].chain.to_string()).unwrap();
    assert_eq!(Vec::from_iter(catalog.histories().map(|it| it.cluster.as_str())), ["0a-1", "0a-2"]);
    assert_eq!(catalog.plan(Target::Latest).unwrap().base, live[0]);
}

#[test]
fn wrong_clock_changes_neither_a_name_nor_the_plan() {
    let mut objects =
        [base(1, 1), segment(1, 2, 5), segment(1, 6, 6), base(1, 6), segment(1, 7, 9)];
    objects[2..4].iter_mut().for_each(|it| it.end.time_ms += 30 * 86_400_000);
    assert_eq!(planned(&objects, Target::TimeMs(8_000)), Ok(vec![1, 5, 6, 9]));
    assert_eq!(planned(&objects, Target::TimeMs(9_500)), Ok(vec![6, 9]));
    let catalog = Catalog::new(objects.to_vec(), "");
    assert_eq!(catalog.ranges()[0].summary.end.time_ms, 9_000);
    assert!(
        catalog.objects().all(|it| objects.iter().any(|own| own.to_string() == it.to_string()))
    );
}

#[test]
fn restriction_keeps_what_its_points_need_and_shows_their_holes() {
    let segments = [(2, 5), (6, 10), (11, 15), (21, 25)].map(|(a, b)| segment(1, a, b));
    let objects = [&segments[..], &[base(1, 1), base(1, 8), base(1, 23)]].concat();
    let ranges = |from, to| {
        let mut catalog = Catalog::new(objects.clone(), "");
        catalog.restrict(Some(Target::Revision(from)), Target::Revision(to));
        let ranges = catalog.ranges().into_iter().map(|it| it.summary);
        Vec::from_iter(ranges.map(|it| (it.start.index, it.end.index, it.missing.is_some())))
    };
    assert_eq!(ranges(30, 40), [(1, 5, false)]);
    assert_eq!(ranges(90, 150), [(8, 15, false)]);
    assert_eq!(ranges(90, 240), [(8, 15, true), (23, 25, false)]);
    assert_eq!(ranges(240, 999), [(23, 25, false)]);
    assert_eq!((ranges(0, 5), ranges(300, 999)), (Vec::new(), Vec::new()));
}

#[test]
fn jump_of_the_clock_expires_one_step_and_the_newest_bases_stay() {
    // A segment each second, and a base every ten.
    let segments = (1..=1_000).map(|index| segment(1, index, index));
    let objects = Vec::from_iter(segments.chain((1..=100).map(|at| base(1, 10 * at))));
    let cutoff_s = |objects: &[Object], now_s: u64, idle_s| {
        let [period, base_interval, idle] = [400, 10, idle_s].map(Duration::from_secs);
        let retention = Retention { period, base_interval, now_ms: 1_000 * now_s, idle };
        ArchivedLog::new(objects.to_vec()).cutoff_ms(retention) / 1_000
    };
    assert_eq!(cutoff_s(&objects, 1_000, 0), 599);
    assert_eq!(cutoff_s(&objects, 1_300, 300), 899);
    assert_eq!(cutoff_s(&objects, 9_000, 8_000), 980, "three bases stay");
    assert_eq!(cutoff_s(&objects, 9_000_000, 0), 609);
    let mut ahead = segment(1, 1_001, 1_001);
    ahead.end.time_ms = 9_000_000_000;
    assert_eq!(cutoff_s(&[&objects[..], &[ahead]].concat(), 9_000_000, 0), 609);
    assert_eq!(cutoff_s(&objects, 5, 0), 0);
}

/// Chains with overlapping segments, and with bases at any index or none.
fn random_chains(random: &mut StdRng) -> Vec<Object> {
    let (mut objects, mut next) = (Vec::new(), 1);
    for number in 1..=random.random_range(1..4) {
        let start = next;
        for _ in 0..random.random_range(1..20) {
            let last = next + random.random_range(0..4);
            objects.push(segment(number, start.max(next - random.random_range(0..2)), last));
            objects.extend(
                random.random_bool(0.2).then(|| base(number, random.random_range(next..=last))),
            );
            next = last + 1;
        }
        next += random.random_range(0..5);
    }
    objects
}

#[test]
fn bases_of_an_idle_cluster_expire() {
    let again = |second: u64| {
        let base = base(1, 9);
        Object { end: Point { time_ms: 1_000 * second, ..base.end }, ..base }
    };
    let mut objects = vec![base(1, 5), segment(1, 1, 5), segment(1, 6, 9)];
    objects.extend([10, 20, 30, 40].map(again));
    let archived = ArchivedLog::new(objects);
    let expired = |second: u64| archived.expired(&base(1, 5).chain, 1_000 * second);
    assert_eq!(expired(10), []);
    assert_eq!(expired(11), [base(1, 5), segment(1, 1, 5)]);
    assert_eq!(expired(31), [base(1, 5), again(10), again(20), segment(1, 1, 5)]);
}

#[test]
fn retention_keeps_every_retained_point_and_little_else() {
    let seed =
        std::env::var("INSTAR_SEED").map_or_else(|_| rand::random(), |it| it.parse().unwrap());
    println!("INSTAR_SEED={seed}");
    let random = &mut StdRng::seed_from_u64(seed);
    for _ in 0..500 {
        let objects = random_chains(random);
        let (current, cutoff) =
            (&objects[objects.len() - 1].chain.clone(), random.random_range(0..150));
        let before = ArchivedLog::new(objects.clone());
        let objects = Vec::from_iter(before.objects().cloned());
        let expired = before.expired(current, 1_000 * cutoff);
        let after =
            ArchivedLog::new(objects.iter().filter(|it| !expired.contains(it)).cloned().collect());
        for target in
            (cutoff..250).map(|index| Target::Revision(10 * index)).chain([Target::Latest])
        {
            assert_eq!(before.plan(target).ok(), after.plan(target).ok(), "{target}: {objects:?}");
        }
        // Only a base can be missing, and only one that was missing before.
        let missing = |it: &ArchivedLog| {
            Vec::from_iter(it.ranges().into_iter().flat_map(|it| it.summary.missing))
        };
        let was_missing = |it: &String| it.contains("/base") && missing(&before).contains(it);
        assert!(missing(&after).iter().all(was_missing), "{objects:?}");
        let is_old =
            |it: &&Object| it.chain == *current && it.kind == Kind::Base && it.end.index < cutoff;
        assert!(after.objects().filter(is_old).count() <= 1, "{objects:?}");
    }
}
