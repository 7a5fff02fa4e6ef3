//! The label sets of a snapshot. Each is stored once, however many metrics have a series with it.

use std::collections::BTreeMap;
use std::hash::BuildHasher;

use foldhash::fast::RandomState;
use hashbrown::HashTable;
use raptormq_protocol::collections::CollectTree;

/// Follows each stored value. UTF-8 never contains this byte.
const END: u8 = 0xFF;

/// Identifies a label set within its [`LabelSets`].
pub(crate) type SetId = u32;

/// What all sets have in common that differ only in the values of their own labels.
#[derive(Clone, Debug)]
pub(crate) struct Shape {
    /// The index of the shared labels.
    node: usize,
    /// The names of the own labels, as the source lists them.
    pub(crate) names: Box<[&'static str]>,
    /// All labels, sorted by name. Own labels override shared ones, and have no value here.
    pub(crate) labels: Box<[(String, Option<String>)]>,
    /// The index in `names` of each own label in `labels`.
    order: Box<[usize]>,
}

/// A label set: the index of its shape, and the values of its own labels, sorted by name.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Key<'a> {
    pub(crate) shape: usize,
    pub(crate) values: &'a [u8],
}

impl<'a> Key<'a> {
    pub(crate) fn values(self) -> impl Iterator<Item = &'a [u8]> {
        self.values.split(|byte| *byte == END)
    }
}

#[derive(Clone, Debug)]
pub(crate) struct LabelSets {
    /// The labels that series share. The first entry is `metricsLabel`, the last one is in use.
    nodes: Vec<BTreeMap<String, String>>,
    pub(crate) shapes: Vec<Shape>,
    keys: Keys,
    index: HashTable<SetId>,
    hasher: RandomState,
}

/// The keys of all sets, without an allocation for each.
#[derive(Clone, Debug, Default)]
struct Keys {
    values: Vec<u8>,
    /// By set: its shape, and where its values end.
    entries: Vec<(usize, usize)>,
}

impl Keys {
    fn get(&self, id: SetId) -> Key<'_> {
        let (shape, end) = self.entries[id as usize];
        let start = id.checked_sub(1).map_or(0, |previous| self.entries[previous as usize].1);
        Key { shape, values: &self.values[start..end] }
    }
}

impl LabelSets {
    pub(crate) fn new(shared: BTreeMap<String, String>) -> LabelSets {
        let (keys, index, hasher) = Default::default();
        LabelSets { nodes: vec![shared], shapes: Vec::new(), keys, index, hasher }
    }

    /// Sets the shared labels of the shapes that are looked up from now on.
    pub(crate) fn set_node(&mut self, labels: &[(&str, &str)]) {
        let mut node = self.nodes[0].clone();
        node.extend(labels.iter().map(|(name, value)| (name.to_string(), value.to_string())));
        self.nodes.push(node);
    }

    /// The key of these own labels under the current node. Its values are written to `buffer`.
    pub(crate) fn key_of<'a>(&mut self, own: &[(&'static str, &str)], buffer: &'a mut Vec<u8>) -> Key<'a> {
        let shape = self.shape_of(own.iter().map(|(name, _)| *name));
        buffer.clear();
        for index in &self.shapes[shape].order {
            buffer.extend_from_slice(own[*index].1.as_bytes());
            buffer.push(END);
        }
        Key { shape, values: buffer }
    }

    /// Finds or adds the shape with these own labels under the current node. The sources' code determines how many
    /// shapes there are, which is a few dozen.
    pub(crate) fn shape_of(&mut self, names: impl ExactSizeIterator<Item = &'static str> + Clone) -> usize {
        let node = self.nodes.len() - 1;
        self.find_shape(node, names.clone()).unwrap_or_else(|| {
            let own: BTreeMap<_, _> = names.clone().zip(0..).collect_tree();
            let shared = self.nodes[node].iter().map(|(name, value)| (name.clone(), Some(value.clone())));
            let labels: BTreeMap<_, _> = shared.chain(own.keys().map(|name| (name.to_string(), None))).collect_tree();
            let (labels, order) = (labels.into_iter().collect(), own.into_values().collect());
            self.shapes.push(Shape { node, names: names.collect(), labels, order });
            self.shapes.len() - 1
        })
    }

    fn find_shape(&self, node: usize, names: impl ExactSizeIterator<Item = &'static str> + Clone) -> Option<usize> {
        self.shapes.iter().rposition(|shape| {
            shape.node == node && shape.names.len() == names.len() && shape.names.iter().copied().eq(names.clone())
        })
    }

    pub(crate) fn find(&self, key: Key<'_>) -> Option<SetId> {
        self.index.find(self.hasher.hash_one(key), |id| self.keys.get(*id) == key).copied()
    }

    /// Finds the set that is `id` in an earlier or later snapshot.
    pub(crate) fn find_same(&self, other: &LabelSets, id: SetId) -> Option<SetId> {
        let key = other.key(id);
        let Shape { node, names, .. } = &other.shapes[key.shape];
        self.find(Key { shape: self.find_shape(*node, names.iter().copied())?, ..key })
    }

    /// Adds a set that [`find`](LabelSets::find) does not know.
    pub(crate) fn insert(&mut self, key: Key<'_>) -> SetId {
        let LabelSets { keys, index, hasher, .. } = self;
        let id = keys.entries.len() as SetId;
        keys.values.extend_from_slice(key.values);
        keys.entries.push((key.shape, keys.values.len()));
        index.insert_unique(hasher.hash_one(key), id, |id| hasher.hash_one(keys.get(*id)));
        id
    }

    pub(crate) fn key(&self, id: SetId) -> Key<'_> {
        self.keys.get(id)
    }

    /// All labels of a set, sorted by name.
    pub(crate) fn labels(&self, id: SetId) -> impl Iterator<Item = (&str, &str)> {
        let key = self.key(id);
        let mut own = key.values().map(|value| str::from_utf8(value).expect("values are copied from strings"));
        let labels = self.shapes[key.shape].labels.iter();
        labels.filter_map(move |(name, shared)| Some((name.as_str(), shared.as_deref().or_else(|| own.next())?)))
    }
}
