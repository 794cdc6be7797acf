//! Keys and values that resemble those of a Kubernetes API server, the same in every run.
//!
//! A key contains a hash of its object's number, so objects are created in random key order. A
//! value is one of a resource's templates, as pods are copies of a few workloads, with identifiers
//! of its own. Its size depends only on the object's number. It starts with a stamp that identifies
//! the write.

use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use prost::encoding::encode_varint;
use rand::rngs::SmallRng;
use rand::{Rng, RngExt, SeedableRng};

/// The magic number of Kubernetes' protobuf encoding, and the tag of the stamp's field.
const HEAD: &[u8] = b"k8s\0\x09";
const STAMP: Range<usize> = HEAD.len()..HEAD.len() + 8;
const TEMPLATES: usize = 251;
const NAMESPACES: u64 = 100;
/// The bytes of a key after its prefix.
pub const NAME_BYTES: usize = "team-00/app-0123456789abcdef".len();

const WORDS: &str = "name image ready status type reason message containers resources limits \
    requests cpu memory ports protocol env value volumeMounts mountPath readOnly labels \
    annotations ownerReferences controller conditions lastTransitionTime lastProbeTime \
    imagePullPolicy terminationMessagePath securityContext serviceAccountName tolerations \
    livenessProbe readinessProbe httpGet periodSeconds timeoutSeconds failureThreshold dnsPolicy \
    restartPolicy schedulerName configMap secret projected frontend backend gateway worker cache \
    metrics proxy storage billing search ingest default system zone region instance version";

/// What values consist of.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Content {
    /// Protobuf fields with labels, managed fields, image names and identifiers.
    Realistic,
    /// Incompressible bytes.
    Random,
}

/// The keys and values of one resource.
pub struct Objects {
    pub prefix: &'static str,
    content: Content,
    templates: Vec<Template>,
}

struct Template {
    bytes: Vec<u8>,
    /// The places of hexadecimal identifiers that differ between objects.
    identifiers: Vec<Range<usize>>,
}

impl Objects {
    /// Objects under `prefix`, whose values' sizes are spread evenly over `bytes`.
    pub fn new(prefix: &'static str, bytes: RangeInclusive<usize>, content: Content) -> Self {
        let words: Vec<&str> = WORDS.split_whitespace().collect();
        let mut random = SmallRng::seed_from_u64(*bytes.start() as u64);
        let template = |_| Template::new(random.random_range(bytes.clone()), &words, &mut random);
        Self { prefix, content, templates: (0..TEMPLATES).map(template).collect() }
    }

    pub fn key(&self, number: usize) -> Bytes {
        let (namespace, hash) = (namespace_of(number), hash_of(number));
        format!("{}team-{namespace:02}/app-{hash:016x}", self.prefix).into()
    }

    pub fn mean_payload_bytes(&self) -> f64 {
        let sum: u64 = (0..TEMPLATES).map(|number| self.payload_bytes(number)).sum();
        sum as f64 / TEMPLATES as f64
    }

    /// The bytes of an object's key and value.
    pub fn payload_bytes(&self, number: usize) -> u64 {
        (self.prefix.len() + NAME_BYTES + self.templates[number % TEMPLATES].bytes.len()) as u64
    }

    pub fn value(&self, number: usize, stamp: u64) -> Bytes {
        let template = &self.templates[number % TEMPLATES];
        let mut value = template.bytes.clone();
        match self.content {
            Content::Random => {
                let seed = stamp.rotate_left(32) ^ number as u64;
                SmallRng::seed_from_u64(seed).fill_bytes(&mut value[STAMP.end..]);
            }
            Content::Realistic => {
                let mut random = SmallRng::seed_from_u64(number as u64);
                for place in &template.identifiers {
                    fill_hex(&mut value[place.clone()], &mut random);
                }
            }
        }
        value[STAMP].copy_from_slice(&stamp.to_le_bytes());
        value.into()
    }
}

/// Multiplication by an odd number is a permutation, so keys are distinct.
fn hash_of(number: usize) -> u64 {
    (number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

pub fn namespace_of(number: usize) -> u64 {
    (hash_of(number) >> 32) % NAMESPACES
}

/// The stamp of a value, if it is long enough to have one.
pub fn stamp_of(value: &[u8]) -> Option<u64> {
    Some(u64::from_le_bytes(value.get(STAMP)?.try_into().ok()?))
}

fn fill_hex(digits: &mut [u8], random: &mut SmallRng) {
    random.fill_bytes(digits);
    digits.iter_mut().for_each(|digit| *digit = b"0123456789abcdef"[usize::from(*digit % 16)]);
}

impl Template {
    /// The last field is cut off at `length`.
    fn new(length: usize, words: &[&str], random: &mut SmallRng) -> Self {
        let mut template = Self { bytes: HEAD.to_vec(), identifiers: Vec::new() };
        template.bytes.resize(STAMP.end, 0);
        while template.bytes.len() < length {
            template.add_field(words, random);
        }
        template.bytes.truncate(length);
        template.identifiers.retain(|place| place.end <= length);
        template
    }

    fn add_field(&mut self, words: &[&str], random: &mut SmallRng) {
        let [a, b, c, d] = [(); 4].map(|()| words[random.random_range(0..words.len())]);
        let (text, identifier_bytes) = match random.random_range(0..20) {
            0..7 => (format!(r#""f:{a}":{{".":{{}},"f:{b}":{{}},"f:{c}":{{}},"f:{d}":{{}}}}"#), 0),
            7..11 => (format!("app.kubernetes.io/{a}={b}-{c}"), 0),
            11..14 => (format!("{a}_{b}=http://{c}.{d}.svc.cluster.local:8080"), 0),
            14..16 => (format!("/var/run/secrets/kubernetes.io/{a}/{b}"), 0),
            16..18 => (format!("{a}={}", random.random_range(0..100_000)), 0),
            18 => {
                let mut digest = [0; 64];
                fill_hex(&mut digest, random);
                (format!("registry.example.com/{a}/{b}@sha256:{}", digest.escape_ascii()), 0)
            }
            _ => (format!("{a}ID://"), 32),
        };
        // A length-delimited field with a number from 2 to 15.
        self.bytes.push((random.random_range(2..16_u8) << 3) | 2);
        encode_varint((text.len() + identifier_bytes) as u64, &mut self.bytes);
        self.bytes.extend_from_slice(text.as_bytes());
        if identifier_bytes > 0 {
            let start = self.bytes.len();
            self.bytes.resize(start + identifier_bytes, b'0');
            self.identifiers.push(start..start + identifier_bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn objects_are_distinct_stamped_and_of_the_stated_size() {
        for content in [Content::Realistic, Content::Random] {
            let objects = Objects::new("/pods/", 800..=900, content);
            let (mut keys, mut values) = (Vec::new(), BTreeSet::new());
            for number in 0..2 * TEMPLATES {
                let (key, value) = (objects.key(number), objects.value(number, 7));
                assert_eq!((key.len() + value.len()) as u64, objects.payload_bytes(number));
                assert!((800..=900).contains(&value.len()));
                assert_eq!(stamp_of(&value), Some(7));
                keys.push(key);
                values.insert(value);
            }
            assert!(!keys.is_sorted());
            assert_eq!(BTreeSet::from_iter(keys).len(), 2 * TEMPLATES);
            assert!(values.len() > TEMPLATES, "copies of a template must differ");
        }
    }
}
