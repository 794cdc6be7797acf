//! The names and types of common fields of Kubernetes objects. The numbers are those of
//! k8s.io/api and k8s.io/apimachinery, which never reuse one.

use Type::{Flag, Hidden, List, Map, Message, Number, Optional, Quantity, Text, Time, Unknown};

pub(crate) type Schema = &'static [(u32, &'static str, Type)];

pub(crate) enum Type {
    Unknown,
    Hidden,
    Text,
    Number,
    Flag,
    Time,
    Quantity,
    Message(Schema),
    List(&'static Type),
    /// From strings to this type.
    Map(&'static Type),
    /// It is encoded only if it is set, so a zero is shown.
    Optional(&'static Type),
}

pub(crate) fn of_kind(kind: &str) -> Schema {
    match kind {
        "Pod" => POD,
        "Deployment" | "ReplicaSet" | "StatefulSet" => WORKLOAD,
        "ConfigMap" => CONFIG_MAP,
        _ => &[METADATA],
    }
}

/// The number of the field `status` in the kinds of [`WITH_STATUS`]. In others it may hold data.
pub(crate) const STATUS: u32 = 3;
pub(crate) const WITH_STATUS: &[&str] = &[
    "CronJob",
    "DaemonSet",
    "Deployment",
    "HorizontalPodAutoscaler",
    "Ingress",
    "Job",
    "Namespace",
    "Node",
    "PersistentVolume",
    "PersistentVolumeClaim",
    "Pod",
    "PodDisruptionBudget",
    "ReplicaSet",
    "ReplicationController",
    "ResourceClaim",
    "ResourceQuota",
    "Service",
    "StatefulSet",
];

pub(crate) const METADATA: (u32, &str, Type) = (1, "metadata", Message(OBJECT_META));
pub(crate) const MANAGED_FIELDS: u32 = 17;
pub(crate) const OBJECT_META: Schema = &[
    (1, "name", Text),
    (2, "generateName", Text),
    (3, "namespace", Text),
    (5, "uid", Text),
    (7, "generation", Number),
    (8, "creationTimestamp", Time),
    (9, "deletionTimestamp", Time),
    (11, "labels", Map(&Text)),
    (12, "annotations", Map(&Text)),
    (13, "ownerReferences", List(&Message(OWNER))),
    (14, "finalizers", List(&Text)),
    (MANAGED_FIELDS, "managedFields", Hidden),
];
const OWNER: Schema = &[
    (1, "kind", Text),
    (3, "name", Text),
    (4, "uid", Text),
    (5, "apiVersion", Text),
    (6, "controller", Optional(&Flag)),
    (7, "blockOwnerDeletion", Optional(&Flag)),
];
const POD: Schema = &[METADATA, (2, "spec", Message(POD_SPEC)), (3, "status", Message(POD_STATUS))];
const POD_SPEC: Schema = &[
    (1, "volumes", List(&Message(NAMED))),
    (2, "containers", List(&Message(CONTAINER))),
    (3, "restartPolicy", Text),
    (4, "terminationGracePeriodSeconds", Optional(&Number)),
    (6, "dnsPolicy", Text),
    (7, "nodeSelector", Map(&Text)),
    (8, "serviceAccountName", Text),
    (10, "nodeName", Text),
    (11, "hostNetwork", Flag),
    (19, "schedulerName", Text),
    (20, "initContainers", List(&Message(CONTAINER))),
    (22, "tolerations", List(&Message(TOLERATION))),
    (25, "priority", Optional(&Number)),
    (30, "enableServiceLinks", Optional(&Flag)),
    (31, "preemptionPolicy", Text),
];
const NAMED: Schema = &[(1, "name", Text)];
const CONTAINER: Schema = &[
    (1, "name", Text),
    (2, "image", Text),
    (3, "command", List(&Text)),
    (4, "args", List(&Text)),
    (6, "ports", List(&Message(CONTAINER_PORT))),
    (7, "env", List(&Message(VARIABLE))),
    (8, "resources", Message(RESOURCES)),
    (9, "volumeMounts", List(&Message(MOUNT))),
    (10, "livenessProbe", Unknown),
    (11, "readinessProbe", Unknown),
    (13, "terminationMessagePath", Text),
    (14, "imagePullPolicy", Text),
    (20, "terminationMessagePolicy", Text),
];
const CONTAINER_PORT: Schema =
    &[(1, "name", Text), (3, "containerPort", Number), (4, "protocol", Text)];
const VARIABLE: Schema = &[(1, "name", Text), (2, "value", Text), (3, "valueFrom", Unknown)];
const RESOURCES: Schema = &[(1, "limits", Map(&Quantity)), (2, "requests", Map(&Quantity))];
const MOUNT: Schema = &[(1, "name", Text), (2, "readOnly", Flag), (3, "mountPath", Text)];
const TOLERATION: Schema = &[
    (1, "key", Text),
    (2, "operator", Text),
    (3, "value", Text),
    (4, "effect", Text),
    (5, "tolerationSeconds", Optional(&Number)),
];
const POD_STATUS: Schema = &[
    (1, "phase", Text),
    (2, "conditions", List(&Message(CONDITION))),
    (5, "hostIP", Text),
    (6, "podIP", Text),
    (7, "startTime", Time),
    (8, "containerStatuses", List(&Message(CONTAINER_STATUS))),
    (9, "qosClass", Text),
];
const CONDITION: Schema = &[
    (1, "type", Text),
    (2, "status", Text),
    (4, "lastTransitionTime", Time),
    (5, "reason", Text),
    (6, "message", Text),
];
const CONTAINER_STATUS: Schema = &[
    (1, "name", Text),
    (2, "state", Unknown),
    (4, "ready", Flag),
    (5, "restartCount", Number),
    (6, "image", Text),
];
const WORKLOAD: Schema = &[METADATA, (2, "spec", Message(WORKLOAD_SPEC)), (3, "status", Unknown)];
const WORKLOAD_SPEC: Schema = &[
    (1, "replicas", Optional(&Number)),
    (2, "selector", Message(SELECTOR)),
    (3, "template", Message(POD)),
];
const SELECTOR: Schema = &[(1, "matchLabels", Map(&Text))];
const CONFIG_MAP: Schema = &[METADATA, (2, "data", Map(&Text))];
