//! Runs docs/library/kubernetes.md on a control plane that encrypts Secrets, and then checks what
//! the page says in prose.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};
use tests::case::{TestContext, Verdict};
use tests::cluster::{Cluster, ClusterSpec, instarctl};
use tests::ctl::Ctl;
use tests::needs_instar;

use super::{ControlPlane, wait};
use crate::tutorial::page::{self, Action, Mode};

const PAGE: &str = include_str!("../../../../docs/library/kubernetes.md");
const ENCRYPTION: &str = "
apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources:
  - resources: [secrets]
    providers: [{aescbc: {keys: [{name: test, secret: MDEyMzQ1Njc4OWFiY2RlZg==}]}}]
";
const CRD: &str = "
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.com, labels: {protected: 'yes'}}
spec:
  group: example.com
  scope: Namespaced
  names: {kind: Widget, plural: widgets}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
";
/// The contents of the namespace `shop`, with each layout of keys and each way to be deleted.
const CONTENTS: &str = "---
{apiVersion: v1, kind: ConfigMap, metadata: {name: held, finalizers: [example.com/hold]}}
---
{apiVersion: v1, kind: Secret, metadata: {name: held, finalizers: [example.com/hold]}}
---
{apiVersion: example.com/v1, kind: Widget,
 metadata: {name: held, labels: {team: blue}, finalizers: [example.com/hold]}}
---
{apiVersion: v1, kind: Service, metadata: {name: web, labels: {team: blue}},
 spec: {selector: {app: web}, ports: [{port: 80}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: evicted, labels: {app: evicted}},
 spec: {nodeName: node0, containers: [{name: it, image: none}]}}
---
{apiVersion: policy/v1, kind: PodDisruptionBudget, metadata: {name: evicted},
 spec: {minAvailable: 0, selector: {matchLabels: {app: evicted}}}}
---
{apiVersion: batch/v1, kind: Job, metadata: {name: job}, spec: {template: {spec: {
 nodeName: node0, restartPolicy: Never, containers: [{name: it, image: none}]}}}}
---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: web}, spec: {
 selector: {matchLabels: {app: web}},
 template: {metadata: {labels: {app: web}}, spec: {containers: [{name: it, image: none}]}}}}
";
const PROTECTED: &str = "remove the label \"protected\" first";
const FULL: &str = "quota: namespace \"shop\" would have";

struct Tools<'a> {
    directory: &'a Path,
    /// In the namespace `shop`.
    kubectl: Ctl,
    ctl: Ctl,
}

/// The recipes give the page's output, and no kind of deletion is blocked in a full namespace.
pub async fn recipes_work(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let encryption = ctx.directory.join("encryption.yaml");
    fs::write(&encryption, ENCRYPTION)?;
    let flags = [format!("--encryption-provider-config={}", encryption.display())];
    let plane = ControlPlane::start_with(&ctx.directory, &cluster, &flags).await?;
    plane.add_nodes().await?;
    run_page(&plane, &cluster).await?;

    let kubectl = Ctl::new(plane.programs.join("kubectl")).flags("-n shop");
    let kubectl = kubectl.env("KUBECONFIG", plane.file("client.yaml"));
    let ctl = Ctl::instarctl()?.of(&cluster.members[0]);
    let tools = Tools { directory: &ctx.directory, kubectl, ctl };
    tools.fill_namespace().await?;
    tools.protected_objects_keep_their_contents().await?;
    tools.labels_are_found_in_both_encodings().await?;
    tools.usage_matches_the_api_servers_objects().await?;
    tools
        .configure(
            "quota",
            "quotas: [{prefix: /registry/, per: namespace, \
                              overrides: {shop: {max_bytes: 1}}}]",
        )
        .await?;
    tools.growth_is_rejected().await?;
    tools.pods_are_deleted().await?;
    tools.finalizers_are_removed().await?;
    tools.namespace_waits_for_a_protected_object().await?;
    Ok(Verdict::Passed)
}

/// A YAML block starts with the name of its file.
async fn run_page(plane: &ControlPlane, cluster: &Cluster) -> Result<()> {
    for block in PAGE.split("```yaml\n# ").skip(1) {
        let block = block.split("```").next().and_then(|it| it.split_once('\n'));
        let (name, yaml) = block.context("an empty block")?;
        fs::write(plane.file(name), yaml)?;
    }
    let programs = format!(
        "kubectl() {{ '{}/kubectl' \"$@\"; }}; instarctl() {{ '{}' --command-timeout=600s \"$@\"; }}",
        plane.programs.display(),
        instarctl()?.display(),
    );
    let shell = Ctl::new("sh").in_directory(&plane.directory);
    let shell = shell.env("KUBECONFIG", plane.file("client.yaml"));
    let shell = shell.env("ETCDCTL_ENDPOINTS", &cluster.members[0].address);
    for step in page::parse(PAGE)? {
        let Action::Command { text, expected, mode } = &step.action else {
            bail!("line {}: this page has no directives", step.line);
        };
        let run = async || {
            let output = shell.run(&["-c", &format!("{programs}; {text}")]).await?;
            let must_fail = expected.to_lowercase().starts_with("error");
            let shown = if must_fail { &output.stderr } else { &output.stdout };
            let matches = expected.is_empty() || page::match_output(expected, shown).is_some();
            ensure!(matches && output.succeeded() != must_fail, "line {}: {output:?}", step.line);
            Ok(())
        };
        match mode {
            Mode::Retry => wait("the output matches").eventually(run).await?,
            _ => run().await?,
        }
    }
    Ok(())
}

impl Tools<'_> {
    async fn configure(&self, module: &str, yaml: &str) -> Result<()> {
        fs::write(self.directory.join("changed.yaml"), yaml)?;
        let command = format!("module activate {module} --config changed.yaml --grant /registry/");
        self.ctl.in_directory(self.directory).succeeds(&command).await.map(drop)
    }

    /// Waits until `kubectl get` prints this.
    async fn shows(&self, arguments: &str, expected: &str) -> Result<()> {
        wait(arguments)
            .eventually(async || {
                let printed = self.kubectl.flags("get").trimmed(arguments).await?;
                ensure!(printed == expected, "{printed:?} instead of {expected:?}");
                Ok(())
            })
            .await
    }

    async fn fill_namespace(&self) -> Result<()> {
        self.kubectl.with_input(CRD).succeeds("create -f -").await?;
        // It fails until the CRD is served and the namespace has a service account.
        let apply = async || self.kubectl.with_input(CONTENTS).succeeds("apply -f -").await;
        wait("the objects exist").eventually(apply).await?;
        // What a kubelet would report. The budget does not apply to a pending Pod.
        let ready =
            r#"{"status":{"phase":"Running","conditions":[{"type":"Ready","status":"True"}]}}"#;
        self.kubectl
            .succeeds(&format!("patch pod evicted --subresource=status -p {ready}"))
            .await?;
        self.shows("pdb evicted -o jsonpath={.status.disruptionsAllowed}", "1").await?;
        self.shows("job job -o jsonpath={.status.active}", "1").await?;
        self.shows("endpoints web -o name", "endpoints/web").await?;
        self.shows("pods -o jsonpath={.items[?(@.spec.nodeName)].kind}", "Pod Pod Pod").await
    }

    async fn protected_objects_keep_their_contents(&self) -> Result<()> {
        for object in ["namespace/shop", "crd/widgets.example.com"] {
            for options in ["", " --force", " --cascade=foreground", " --cascade=orphan"] {
                let delete = format!("delete {object} --wait=false{options}");
                self.kubectl.fails(&delete, PROTECTED).await?;
            }
        }
        let all = "namespace/shop crd/widgets.example.com widget/held configmap/held";
        self.shows(&format!("{all} -o jsonpath={{.items[*].metadata.deletionTimestamp}}"), "").await
    }

    async fn query(&self, words: &str, argument: Value) -> Result<Value> {
        self.ctl.flags("module query").flags(words).json(&[argument.to_string()]).await
    }

    async fn labels_are_found_in_both_encodings(&self) -> Result<()> {
        let condition = "metadata.labels[?'team'].orValue('') == 'blue'";
        let request = json!({"prefix": "/registry/", "format": "kubernetes", "where": condition});
        let page = self.query("search find", request).await?;
        let items = page["items"].as_array().context("no items")?;
        let kinds: Vec<_> = items.iter().map(|item| &item["value"]["kind"]).collect();
        // Kubernetes copies the labels of a Service.
        ensure!(kinds == ["EndpointSlice", "Widget", "Endpoints", "Service"], "{page}");
        // Everything that a control plane stores is readable, except the one Secret.
        let is_secret = page["skipped_because"].as_str().is_some_and(|it| it.contains("encrypted"));
        ensure!(page["skipped"] == 1 && is_secret, "{page}");
        Ok(())
    }

    /// The keys that `quota` assigns to each namespace are those whose objects name it.
    async fn usage_matches_the_api_servers_objects(&self) -> Result<()> {
        let count = async |condition: String| {
            let request = json!({
                "prefix": "/registry/", "format": "kubernetes", "where": condition, "keys_only": true,
            });
            let page = self.query("search find", request).await?;
            page["items"].as_array().map(Vec::len).context("no items")
        };
        wait("the sums are equal")
            .eventually(async || {
                let report = self.query("quota usage", json!({})).await?;
                let mut total = 0;
                for usage in report["usage"].as_array().context("no usage")? {
                    let name = usage["name"].as_str().context("no name")?;
                    let secret = format!("_key.startsWith('/registry/secrets/{name}/')");
                    let keys = count(format!("{secret} || metadata.namespace == '{name}'")).await?;
                    ensure!(usage["keys"] == keys, "{keys} objects: {usage}");
                    total += keys;
                }
                let all = "_key.startsWith('/registry/secrets/') || metadata.namespace != ''";
                ensure!(count(all.to_owned()).await? == total, "a namespace is missing: {report}");
                Ok(())
            })
            .await
    }

    async fn growth_is_rejected(&self) -> Result<()> {
        for command in [
            "create configmap more",
            "create service clusterip more --tcp=80",
            "label configmap held more=1",
            "label widget held more=1",
            &format!("annotate secret held more={}", "x".repeat(2_000)),
        ] {
            self.kubectl.fails(command, FULL).await?;
        }
        self.kubectl.succeeds("-n default create configmap more").await.map(drop)
    }

    async fn pods_are_deleted(&self) -> Result<()> {
        let eviction =
            r#"{"apiVersion":"policy/v1","kind":"Eviction","metadata":{"name":"evicted"}}"#;
        let evict = "create --raw /api/v1/namespaces/shop/pods/evicted/eviction -f -";
        self.kubectl.with_input(eviction).succeeds(evict).await?;
        self.kubectl.succeeds("scale deployment web --replicas=0").await?;
        self.kubectl.succeeds("delete pods -l job-name=job --wait=false").await?;
        self.shows("pods -o jsonpath={.items[*].metadata.deletionGracePeriodSeconds}", "30 30 30")
            .await?;
        // What a kubelet would do next. The Job's Pod stays until the Job has counted it.
        self.kubectl.succeeds("delete pods --all --force --wait=false").await?;
        self.shows("pods -o name", "").await?;
        self.kubectl.succeeds("delete deployment web --cascade=orphan --timeout=120s").await?;
        self.kubectl.succeeds("delete service web --cascade=foreground --timeout=120s").await?;
        Ok(())
    }

    async fn finalizers_are_removed(&self) -> Result<()> {
        let remove = r#"--type=merge -p {"metadata":{"finalizers":null}}"#;
        for object in ["configmap/held", "secret/held", "widget/held"] {
            self.kubectl.succeeds(&format!("delete {object} --wait=false")).await?;
            self.kubectl.succeeds(&format!("patch {object} {remove}")).await?;
            self.kubectl.fails(&format!("get {object}"), "NotFound").await?;
        }
        self.kubectl.succeeds("label crd widgets.example.com protected-").await?;
        self.kubectl.succeeds("delete crd widgets.example.com --timeout=120s").await.map(drop)
    }

    /// The namespace is still over its limit.
    async fn namespace_waits_for_a_protected_object(&self) -> Result<()> {
        let rules = "rules: [{name: jobs, prefix: /registry/jobs/, format: kubernetes, \
                     cel_delete: \"!('job-name' in oldObject.metadata.labels)\"}]";
        self.configure("policy", rules).await?;
        self.kubectl.succeeds("delete namespace shop --wait=false").await?;
        let failure = "{.status.conditions[?(@.reason==\"ContentDeletionFailed\")].status}";
        self.shows(&format!("namespace shop -o jsonpath={failure}"), "True").await?;
        self.shows("pdb,jobs -o name", "job.batch/job").await?;
        self.kubectl.succeeds("label job job job-name-").await?;
        self.shows("namespace shop --ignore-not-found -o name", "").await?;
        let report = self.query("quota usage", json!({})).await?;
        ensure!(!report.to_string().contains("\"shop\""), "{report}");
        Ok(())
    }
}
