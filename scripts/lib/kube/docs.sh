# shellcheck shell=bash
# Runs the commands of docs/kubernetes.md as typed, in a copy of deploy/. Only the words in capitals are replaced.

readonly KUBE_DOCS_REGISTRY=weft.test

# kube_docs: follows the page twice on a lab with three nodes and no network: with the manifest, and with Helm.
kube_docs() {
    local started=$SECONDS image node
    find_binaries
    ((${#KUBE_NODES[@]} > 2)) || die "this needs a third node to delete: use up --three-nodes --network none"
    image=$(kube_weft_image_name)
    kube_docs_prepare "$image"
    for node in "${KUBE_NODES[@]}"; do kube_on "$node" ctr -n k8s.io images tag "docker.io/library/$image" "$KUBE_DOCS_REGISTRY/$image" >/dev/null; done
    heading 'with the manifest'
    typed 'podman run'
    typed 'kubectl apply'
    life_pods
    check 'all Pods reach each other' wait_until 30 life_mesh
    typed 'kubectl get nodes -o'
    typed 'kubectl -n kube-system get pods'
    kube_node_off kn3
    typed 'kubectl delete node'
    unset 'KUBE_NODES[-1]'
    check 'the others remove the deleted node' wait_until 180 kube_replace_owned "${KUBE_NODES[@]}"
    typed 'deploy/kubernetes/weft-cluster'
    check 'nothing is left on a node' is '' life_leftovers kn2
    heading 'with Helm'
    in_system delete secret weft >/dev/null
    typed 'helm install'
    kube_weft_wait
    in_ns delete pods --all --timeout=120s >/dev/null
    life_pods
    check 'all Pods reach each other' wait_until 30 life_mesh
    typed 'deploy/kubernetes/weft-cluster'
    check 'nothing is left on a node' is '' life_leftovers kn2
    check 'no command of the page was left out' is '' find "$KUBE_DIR/docs" -name 'block-*' ! -perm -u+x
    kube_summary "$started"
}

# kube_docs_prepare IMAGE: writes each block of the page to a file, and does what the page asks for in words.
kube_docs_prepare() {
    local dir=$KUBE_DIR/docs
    mkdir -p "$dir"
    cp -r -- "$WEFT_REPO/deploy" "$dir/"
    sed -i "s|image: $1|image: $KUBE_DOCS_REGISTRY/$1|" "$dir/deploy/kubernetes/weft.yaml"
    awk -v dir="$dir" '/<!-- in kube-lab -->/ { file = dir "/block-" NR; getline; next } /```/ { file = "" }
        file { sub(/^ +/, ""); print >file }' "$WEFT_REPO/docs/kubernetes.md"
    printf '[storage]\ndriver = "vfs"\ngraphroot = "%s/images"\nrunroot = "%s/run"\n' "$dir" "$dir" >"$dir/storage.conf"
    printf '[containers]\ncgroups = "enabled"\ndefault_ulimits = ["nofile=1024:1024", "nproc=1024:1024"]\n[engine]\nruntime = "runc"\ntmp_dir = "%s/tmp"\n' "$dir" >"$dir/containers.conf"
    kube_docs_shell "podman load --quiet --input $KUBE_DIR/images/weft.tar && podman tag $1 $KUBE_DOCS_REGISTRY/$1" >/dev/null
}

kube_docs_shell() {
    local dir=$KUBE_DIR/docs
    kube_admin env --chdir="$dir" "CONTAINERS_STORAGE_CONF=$dir/storage.conf" "CONTAINERS_CONF=$dir/containers.conf" bash -eo pipefail -c "$1" </dev/null
}

# typed START: runs the block that has a line with this start, and marks its file as executable.
typed() {
    local file pod
    file=$(grep -l -- "^$1" "$KUBE_DIR"/docs/block-*) || die "docs/kubernetes.md has no command $1"
    pod=$(in_system get pods --selector app.kubernetes.io/name=weft -o name | sed -n 1p)
    check "$1 ..." kube_docs_shell "$(sed "s|REGISTRY|$KUBE_DOCS_REGISTRY|; s| POD | $pod |; s| NAME$| kn3|" "$file")"
    chmod u+x "$file"
}
